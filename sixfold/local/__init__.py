"""Configures, starts and stops the deployment of a local data directory."""
