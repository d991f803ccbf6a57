"""Chooses and promotes the writers of a cluster: failover, switchover and multi-writer."""
