"""`sixfold machines`: joins, removes and takes over machines, and installs their service."""
