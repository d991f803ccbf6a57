"""The scheduler, and its jobs: automated snapshots and password rotation."""
