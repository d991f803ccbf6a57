"""Benchmarks. `make help` lists their targets, and docs/reference/benchmarks.md has their methods and results.

`run.py` compares Sixfold with PostgreSQL, and `mysql.py` with MySQL. `script.py` has what all scripts share.
"""
