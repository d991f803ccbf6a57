"""`sixfold nodes`: adds, drains and scrubs storage nodes."""
