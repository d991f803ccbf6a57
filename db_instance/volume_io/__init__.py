"""Moves pages between the file system and the volume: reads, commits and prefetching."""
