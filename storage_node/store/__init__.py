"""The node's segments on disk: their manifests, reads, flushes, forks, leases and retention."""
