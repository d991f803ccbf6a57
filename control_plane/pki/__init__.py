"""The deployment's certificate authority, and its RPC handlers."""
