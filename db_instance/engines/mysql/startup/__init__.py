"""Prepares a start of MySQL: a new database, or a copy of a volume."""
