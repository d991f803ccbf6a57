"""Completes and repairs segments from their peers: gossip, copies of layers, and the scrub."""
