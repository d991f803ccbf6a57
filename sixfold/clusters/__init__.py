"""What commands do to one cluster: its settings, instances, endpoints, regions and data."""
