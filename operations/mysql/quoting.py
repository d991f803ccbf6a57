"""Quotes text for MySQL's statements."""

from pymysql.converters import escape_string


def quote_text(text: str) -> str:
    """Return a literal for a session without NO_BACKSLASH_ESCAPES."""
    return f"'{escape_string(text)}'"
