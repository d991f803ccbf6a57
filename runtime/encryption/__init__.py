"""Encryption at rest: the master key, the ciphers, and encrypted disks and objects."""
