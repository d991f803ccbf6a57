"""Benchmarks of the CPU time, memory and disk space that a deployment takes."""
