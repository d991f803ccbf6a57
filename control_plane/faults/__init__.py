"""Fault injection for drills: stores the faults of each cluster, and removes them when they expire."""
