"""Secrets Manager: secrets, their versions, and the rotation of master passwords."""
