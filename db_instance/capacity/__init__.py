"""Scales the engine's CPU and memory limits with its load, between a minimum and a maximum."""
