"""Addresses, the endpoint network of containers, and the local users who own connections."""
