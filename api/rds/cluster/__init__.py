"""The RDS operations on clusters, with their instances, endpoints, snapshots and regions."""
