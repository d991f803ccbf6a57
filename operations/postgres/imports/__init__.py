"""Imports a PostgreSQL database. Start reading at importer.py."""
