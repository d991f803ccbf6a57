"""The benchmark of volumes with many protection groups."""
