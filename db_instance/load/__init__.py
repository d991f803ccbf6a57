"""Samples the active sessions of the engine, and keeps the history of its load."""
