"""A reader's local overlay on a read snapshot, and its move to a newer snapshot while the engine runs (rebase.py)."""
