"""Places, repairs and forks volumes, and maintains their retention windows."""
