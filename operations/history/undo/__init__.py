"""Reverses the difference between two states of a database, while clients write to it. Start at operation.py.

reading.py collects the facts, and plan.py decides from them. The script copies the changed rows into temporary
tables (stage.py), takes its locks, carries out the plan (writes.py), and commits only if check.py finds no fault.
"""
