"""Benchmarks. `make help NAME=bench` lists them, and docs/reference/benchmarks.md has their methods and results.

Each folder has one subject. The files beside them repeat the measurements, and produce parts of the manual.
"""
