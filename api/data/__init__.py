"""The Data API: SQL over HTTP, as Aurora offers it."""
