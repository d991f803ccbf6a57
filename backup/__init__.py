"""The backup of one cluster in an object store: its formats, and how to read it."""
