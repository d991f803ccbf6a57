"""Serves HTTP and HTTPS, and limits idle connections."""
