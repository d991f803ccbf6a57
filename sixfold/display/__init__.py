"""Formats what commands print: tables, warnings and hints."""
