"""Replaces `:name` in a statement with the engine's own placeholders. Pure.

Values never enter the text, so a bug in this lexer cannot turn a value into SQL.
"""

import re
from collections.abc import Container, Iterator, Mapping
from typing import Final, NamedTuple

from api.errors import bad_request

_SHARED: Final = r"| :{2,} | :(?P<name>\w+) | \w[\w$]* | ."

_POSTGRES: Final = re.compile(
    r"""--[^\n\r]* | /\*
    | [eE]'(?:[^'\\]|\\.|'')*+'? | '[^']*'? | "[^"]*"?
    | (?P<tag>\$(?:[^\W\d]\w*)?\$) .*? (?:(?P=tag)|\Z)
    | (?P<native>\$\d+)"""
    + _SHARED,
    re.VERBOSE | re.DOTALL,
)

# MySQL executes the content of /*! ... */, so that is not a comment.
_MYSQL: Final = re.compile(
    r"""(?:--(?=\s)|\#)[^\n]* | /\*(?!!) .*? (?:\*/|\Z)
    | '(?:[^'\\]|\\.)*+'? | "(?:[^"\\]|\\.)*+"? | `[^`]*`?
    | (?P<native>\?)"""
    + _SHARED,
    re.VERBOSE | re.DOTALL,
)

_COMMENT_MARK: Final = re.compile(r"/\*|\*/")
_END_OF_OPERAND: Final = re.compile(r"""[\w)\]'"`]""")


class Statement(NamedTuple):
    """A statement with the engine's placeholders."""

    text: str
    names: list[str]
    """The parameter for each of the engine's placeholders, in their order."""


def for_postgres(sql: str, given: Container[str]) -> Statement:
    """Number the placeholders. A repeated name keeps its number, because `GROUP BY :a` must be the same
    expression as `SELECT :a`.
    """
    numbers: dict[str, int] = {}
    parts = [
        f"${numbers.setdefault(name, len(numbers) + 1)}" if name else text
        for text, name in _fragments(_POSTGRES, sql, given)
    ]
    return Statement("".join(parts), list(numbers))


def for_mysql(sql: str, given: Container[str], casts: Mapping[str, str] | None = None) -> Statement:
    """`casts` has the SQL type of each parameter that needs a cast."""
    fragments = _fragments(_MYSQL, sql, given)
    marks = {name: f"CAST(? AS {kind})" for name, kind in (casts or {}).items()}
    text = "".join(marks.get(name, "?") if name else text for text, name in fragments)
    return Statement(text, [name for _, name in fragments if name])


def _fragments(lexer: re.Pattern[str], sql: str, given: Container[str]) -> list[tuple[str, str]]:
    """Each token's text, and its parameter's name if it is a placeholder."""
    fragments, brackets, native = [], 0, ""
    for token, text in _tokens(lexer, sql):
        brackets += (text == "[") - (text == "]")
        native = native or token["native"]
        name = token["name"] or ""
        if token.start() and _END_OF_OPERAND.match(sql, token.start() - 1):
            name = ""  # a[1:2], label:LOOP
        if name and name not in given:
            if brackets <= 0:
                raise bad_request(f"Cannot find parameter: {name}")
            name = ""  # a[:2]
        fragments.append((text, name))
    if native and any(name for _, name in fragments):
        raise bad_request(f"Write every parameter as :name, not as {native}.")
    return fragments


def _tokens(lexer: re.Pattern[str], sql: str) -> Iterator[tuple[re.Match[str], str]]:
    at = 0
    while token := lexer.match(sql, at):
        end = _end_of_nested_comment(sql, at) if token[0] == "/*" else token.end()
        yield token, sql[at:end]
        at = end


def _end_of_nested_comment(sql: str, start: int) -> int:
    depth = 0
    for mark in _COMMENT_MARK.finditer(sql, start):
        depth += 1 if mark[0] == "/*" else -1
        if not depth:
            return mark.end()
    return len(sql)
