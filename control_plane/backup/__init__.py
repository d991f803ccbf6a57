"""Continuous backup: fetches log and layers from storage nodes, and writes them into archives."""
