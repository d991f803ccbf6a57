"""Deployments and clones that last as long as their owner: those of `sixfold run`, the pytest fixtures and the demo.

This package controls them only through `sixfold` commands, and imports no database driver.
"""
