"""Creates, prepares and resets clones, and changes the binaries of a cluster."""
