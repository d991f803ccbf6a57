"""Gives the engine as much processor time and memory as its load needs, between a minimum and a maximum."""
