"""`sixfold upgrade`, and its report."""
