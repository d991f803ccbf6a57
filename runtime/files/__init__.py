"""The disk interface, durable directories, and the files that users supply."""
