"""Endpoints, ports, proxy routes and allowed networks. Pure."""
