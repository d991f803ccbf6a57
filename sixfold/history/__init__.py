"""Searches, compares and repairs the past of a cluster, through temporary clones."""
