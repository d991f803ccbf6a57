"""Linux interfaces: system calls, cgroups, memory and CPU time."""
