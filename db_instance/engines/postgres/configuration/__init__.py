"""PostgreSQL's settings, login rules and accounts, and what Aurora's defaults add."""
