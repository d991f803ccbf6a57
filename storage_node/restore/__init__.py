"""Creates segments from a backup, and fetches their layers."""
