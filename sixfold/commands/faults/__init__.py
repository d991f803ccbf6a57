"""`sixfold faults`: faults of processes and of clusters."""
