"""Benchmarks of how long an operation takes: failover, recovery, clones, backup, upgrades and joining."""
