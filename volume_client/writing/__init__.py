"""Encodes commits as log, sends it to the storage nodes, counts acknowledgements, and renews the writer's lease."""
