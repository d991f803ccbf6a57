"""MySQL's settings and accounts, and what Aurora's defaults add."""
