"""Issues certificates, and rotates the CA, the passwords and the master key."""
