"""Prepares a start of PostgreSQL: a new database, crash recovery, or a copy of a volume."""
