"""`sixfold console`, and the link that it opens."""
