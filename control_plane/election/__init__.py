"""Leader election among control planes, and the membership of their etcd cluster."""
