"""`sixfold endpoints`: addresses for clients, and the networks that they admit."""
