"""Applies the faults of a drill (cluster/faults.py) to this instance. Without a fault, no request passes through here."""
