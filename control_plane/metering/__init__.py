"""Meters the usage of clusters, and keeps recent metric samples."""
