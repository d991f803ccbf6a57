"""AWS's Query and JSON protocols."""
