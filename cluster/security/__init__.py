"""Roles, password verifiers, secrets and deletion protection. Pure."""
