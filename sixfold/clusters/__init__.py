"""What commands do to one cluster: its lifecycle, copies, settings, endpoints, extensions and upgrades."""
