"""The gateway for MySQL's protocol."""
