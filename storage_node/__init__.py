"""The storage node: it hosts segments of many volumes, with one shared hot log, layers, and gossip between peers."""
