"""Runs an operation that the control plane has stored, in a worker process or in the user's command."""
