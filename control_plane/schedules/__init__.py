"""The scheduler, and its jobs: automated snapshots, password rotation, a clone's refresh, and a backup's snapshots and verification."""
