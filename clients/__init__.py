"""One RPC client for each service: the only place that names the service's methods."""
