"""Removes the literals and comments from SQL statements, because they contain users' data. Pure.

The text may be truncated, and the session's settings are unknown. So where the end of a string or a comment is not
certain, the rest of the statement is removed too. That is the case at a backslash before a quote, which escapes
the quote or not, depending on a setting.
"""

import re
from functools import lru_cache
from itertools import count
from typing import Final

from cluster.engine import EngineName

STATEMENT_CHARACTERS_MAX: Final = 1024
"""As much as the engines show by default."""

_VALUE: Final = "\0"
"""Stands for a literal until the last step."""

_NOT_IN_NAME: Final = r"(?<![\w$\x80-\U0010ffff])"
_NUMBER: Final = rf"{_NOT_IN_NAME}\.?\d(?:[eE][-+]\d|[\w.])*"
_BOOLEAN: Final = rf"{_NOT_IN_NAME}(?<!(?i:IS\s))(?<!(?i:IS\sNOT\s))(?i:true|false)\b"
_PREFIX: Final = rf"(?:{_NOT_IN_NAME}(?:[bBeEnNxX]|[uU]&))?"


def _string(quote: str) -> str:
    return rf"{quote}(?:[^{quote}\\]+|{quote}{quote}|\\[^{quote}])*(?:{quote}|.*)"


_TOKENS: Final = {
    EngineName.POSTGRES: rf"""
        (?P<name>"[^"]*"?)
      | (?P<comment>--[^\n\r]* | /\*(?:(?!/\*|\*/).)*(?:\*/|.*))
      | {_PREFIX}{_string("'")} | {_NUMBER} | {_BOOLEAN}
      | {_NOT_IN_NAME}(?:\$\d+ | (?P<tag>\$[\w\x80-\U0010ffff]*\$).*?(?:(?P=tag)|\Z))
    """,
    # MySQL may run the content of /*! */, so a quote there may or may not begin a string.
    EngineName.MYSQL: rf"""
        (?P<name>`[^`]*`?)
      | (?P<comment>(?:--(?=[\x00-\x20\x7f])|\#)[^\n]* | /\*[!+](?:(?!\*/)[^'"`])*(?:\*/|.*) | /\*.*?(?:\*/|\Z))
      | {_PREFIX}{_string("'")} | {_string('"')} | {_NUMBER} | {_BOOLEAN} | \?
    """,
}

_ROW: Final = rf"(?:[{_VALUE}, -]|NULL|DEFAULT)*"
_LISTS: Final = re.compile(rf"\b(IN|VALUES) ?\({_ROW}(?:\), ?\({_ROW})*(?:\),? ?\Z|\)|\Z)", re.IGNORECASE)
"""Matches a list of literals, so that statements that differ only in its length count as one."""


@lru_cache(maxsize=256)
def without_literals(engine: EngineName, statement: str) -> str:
    """Return the statement on one line, with the engine's placeholder for each literal."""
    text = _tokens(engine).sub(_replacement, statement[:STATEMENT_CHARACTERS_MAX])
    text = _LISTS.sub(r"\1 (...)", " ".join(text.split()).rstrip("; "))
    if engine is EngineName.MYSQL:
        return text.replace(_VALUE, "?")
    numbers = count(1)
    return re.sub(_VALUE, lambda _: f"${next(numbers)}", text)


@lru_cache
def _tokens(engine: EngineName) -> re.Pattern[str]:
    return re.compile(_TOKENS[engine], re.VERBOSE | re.DOTALL)


def _replacement(token: re.Match[str]) -> str:
    return token["name"] or (" " if token["comment"] else _VALUE)
