"""Quotes names for MySQL's statements. Pure."""


def quote_name(*parts: str) -> str:
    return ".".join("`" + part.replace("`", "``") + "`" for part in parts)
