"""Quotes text for MySQL's statements."""

from pymysql.converters import escape_string


def quote_text(text: str) -> str:
    """Return a literal for a session without NO_BACKSLASH_ESCAPES."""
    return f"'{escape_string(text)}'"


def refuse(query: str) -> str:
    """Return a statement that fails if the query has a row, with its text as the message."""
    # Only a stored program can SIGNAL. But the error for an invalid value of a variable quotes that value.
    rows, lock, _ = query.rpartition(" FOR UPDATE") if query.endswith(" FOR UPDATE") else (query, "", "")
    return f"SET sql_notes = coalesce(({rows} LIMIT 1{lock}), 'ON')"
