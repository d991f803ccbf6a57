"""The gateway for PostgreSQL's protocol."""
