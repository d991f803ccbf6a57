"""Manages any engine: its binaries, parameters, passwords, imports, log files, freed space and usage counts."""
