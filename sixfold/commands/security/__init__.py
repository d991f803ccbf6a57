"""`sixfold security`: issues certificates, and rotates the CA, the passwords and the master key."""
