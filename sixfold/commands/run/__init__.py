"""`sixfold run`: runs a program with a temporary cluster."""
