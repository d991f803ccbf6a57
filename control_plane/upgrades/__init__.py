"""Major and minor upgrades of a cluster's engine."""
