"""Restores one PostgreSQL table. Start reading at restore_table.py."""
