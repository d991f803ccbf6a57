"""`sixfold backups`: configures and verifies a backup, and lists its snapshots."""
