"""`sixfold clone`, `backtrack` and `restore`."""
