"""Reads MySQL's data directory."""
