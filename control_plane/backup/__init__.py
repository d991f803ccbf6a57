"""Continuous backup: fetches log and layers from storage nodes, and uploads them to backup locations."""
