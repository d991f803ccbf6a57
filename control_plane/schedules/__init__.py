"""The scheduler, and its jobs: automated snapshots, password rotation, a clone's refresh, and a backup's snapshots and verification.

A job stores its next time in the transaction of its effect, so a change of leader neither repeats nor skips
it. The api process cannot run these jobs, because each machine has one, and it sleeps until its first client.
"""
