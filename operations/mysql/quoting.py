"""Quotes text for MySQL's statements."""

from pymysql.converters import escape_string


def quote_text(text: str) -> str:
    """Return a literal for a session without NO_BACKSLASH_ESCAPES."""
    return f"'{escape_string(text)}'"


def require(condition: str, message: str) -> str:
    """Return a statement that fails with the message unless the condition is true."""
    # Only a stored program can SIGNAL. But the error for an invalid value of a variable quotes that value.
    return f"SET sql_notes = IF({condition},\n  'ON', {quote_text(message)})"
