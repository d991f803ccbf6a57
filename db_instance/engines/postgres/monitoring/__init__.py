"""Queries a running PostgreSQL for its activity and load."""
