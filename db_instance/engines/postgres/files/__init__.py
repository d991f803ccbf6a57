"""Reads and prepares PostgreSQL's data directory: its control file, catalogs and WAL."""
