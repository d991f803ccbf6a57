"""`sixfold demo`: its steps, and its client."""
