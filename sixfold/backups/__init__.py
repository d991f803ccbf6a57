"""The operations of commands that read a backup: verify it, list its snapshots, and restore from it."""
