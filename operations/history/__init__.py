"""Reads the past of a cluster, and builds the script that undoes a part of it."""
