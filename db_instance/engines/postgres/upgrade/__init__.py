"""Checks and performs major upgrades of PostgreSQL, and finds stale indexes."""
