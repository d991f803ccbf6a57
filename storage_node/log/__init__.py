"""The hot log, to which the node appends incoming records."""
