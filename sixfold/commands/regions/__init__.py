"""`sixfold regions`: creates a secondary region, changes the primary, and detaches a region."""
