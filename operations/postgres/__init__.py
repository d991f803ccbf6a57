"""What the command line does only for PostgreSQL."""
