"""Restores the PostgreSQL tables and columns that a span dropped. Start reading at statements.py."""
