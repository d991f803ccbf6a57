"""Checks upgrades of MySQL."""
