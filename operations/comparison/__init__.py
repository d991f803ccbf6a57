"""Compares the rows of two databases of one engine, on any two servers."""
