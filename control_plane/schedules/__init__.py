"""The scheduler, and its jobs: automated snapshots, password rotation, and a backup's snapshots and verification."""
