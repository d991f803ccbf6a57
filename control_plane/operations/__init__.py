"""Stores operations such as imports, and starts a worker for each. The package `operations` has their steps."""
