"""Recognises the settings that may be secrets, such as `app.jwt_secret`, and removes their values from messages."""

import re
from collections.abc import Iterable
from typing import Final

REDACTED: Final = "****"
MAY_BE_SECRET: Final = re.compile(
    r"^(?!(rds|auto_explain|pg_stat_statements)\.).*\.|(command|conninfo|password|pwd|secret|token|init.connect)$",
    re.IGNORECASE,
)
"""The names of applications' and extensions' own parameters, and of those that hold credentials or commands."""


def without_secrets(message: str, settings: Iterable[tuple[str, str]]) -> str:
    """Replace each such value that an engine's message has in quotes."""
    for name, value in settings:
        for quote in "'\"" if value and MAY_BE_SECRET.search(name) else "":
            message = message.replace(quote + value + quote, quote + REDACTED + quote)
    return message
