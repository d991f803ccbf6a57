"""Holds a cluster endpoint, so that sessions outlive a failover and a pause."""
