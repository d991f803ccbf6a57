"""The roles of an instance: writer, reader, and member of a multi-writer cluster."""
