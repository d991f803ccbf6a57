"""Polls storage nodes and instances, and derives their health and the deployment's clock."""
