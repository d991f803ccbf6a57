"""`sixfold logs`: reads and merges log files."""
