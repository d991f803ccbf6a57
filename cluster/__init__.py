"""Types and rules for clusters that all services share. Pure: no sockets, files, clocks or random numbers."""
