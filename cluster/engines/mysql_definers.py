"""Placeholders for the definers of an imported MySQL database, whose accounts are not copied. Pure.

MySQL creates a view that calls a function only if the function's definer exists, and may execute it. A locked account
stands in while such a statement runs.
"""

from cluster.engines.mysql_names import quote_name


def create_placeholder(account: tuple[str, str], database: str) -> list[str]:
    """Return the statements that create the account with this user and host."""
    name = "@".join(map(quote_name, account))
    return [f"CREATE USER {name} ACCOUNT LOCK", f"GRANT EXECUTE ON {quote_name(database)}.* TO {name}"]
