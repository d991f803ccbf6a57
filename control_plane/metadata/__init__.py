"""The persistence of the control plane's state: one interface, and the stores behind it.

The metadata grows with the clusters and snapshots that exist, by about 300 bytes for each protection group. All other
records have a budget. etcd's memory rises during its first 6,000 writes, to about 100 MB with writes of 4 kB.
"""
