"""Imports a MySQL database. Start reading at importer.py."""
