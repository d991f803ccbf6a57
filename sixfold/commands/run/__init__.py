"""`sixfold run`: runs a program with a temporary or a lasting cluster."""
