"""Moves pages between the file system and the volume: commits, fast paths and prefetching."""
