"""Builds the response to `sixfold status`, and the Prometheus gauges."""
