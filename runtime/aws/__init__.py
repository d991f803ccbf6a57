"""AWS's request signatures, and the fallback for other services."""
