"""Compaction and compression of layers: plans the steps, decides when they run, and writes their files."""
