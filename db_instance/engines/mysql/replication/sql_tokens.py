"""Splits a statement of a binary log into tokens, without knowing its session's sql_mode. Pure."""

import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Final, NamedTuple

GROUP: Final = "()"
QUOTED: Final = "''"

_DEPTH_MAX: Final = 100


class Token(NamedTuple):
    """A word, a symbol, a quoted name or string, or a pair of parentheses with its contents."""

    key: str
    """The word in upper case, the symbol, QUOTED or GROUP."""
    text: str = ""
    inner: tuple["Token", ...] = ()


Tokens = tuple[Token, ...]


def _lexer(quotes_with_escapes: str) -> re.Pattern[str]:
    quoted = "|".join(
        rf"{q}(?:[^{q}\\]|\\.|{q}{q})*+{q}" if q in quotes_with_escapes else rf"{q}(?:[^{q}]|{q}{q})*+{q}"
        for q in "'\"`"
    )
    # The source removes the `!` from the versioned comments that it has skipped, so the others are code.
    return re.compile(
        r"(?P<space>\s+|/\*!\d*|/\*.*?\*/|\*/(?!\*)|(?:#|--(?![^\x00-\x20]))[^\n]*)"
        rf"|(?P<quoted>{quoted})|[\w$\x80-\U0010ffff]+|.",
        re.S | re.A,
    )


_LEXERS: Final = (_lexer("'\""), _lexer("'"), _lexer(""))
"""For the default mode, ANSI_QUOTES and NO_BACKSLASH_ESCAPES."""


def first_keys(statement: str, count: int) -> str:
    """Return the keys of a statement's first tokens, as `keys` does."""
    return keys(tuple(islice(_flat(statement, _LEXERS[0]), count)))


def readings(statement: str) -> list[Tokens]:
    """Return the tokens for each sql_mode in which the statement's quotes and parentheses match."""
    found = []
    for lexer in _LEXERS if "\\" in statement else _LEXERS[:1]:
        with suppress(ValueError):
            found.append(_nested(_flat(statement, lexer)))
    return found


def keys(tokens: Tokens) -> str:
    """Return the tokens' keys with a space after each, for matching with a pattern."""
    return "".join(f"{each.key} " for each in tokens)


def split(tokens: Tokens) -> list[Tokens]:
    """Split a list at its commas."""
    commas = [at for at, each in enumerate(tokens) if each.key == ","]
    return [tokens[start + 1 : end] for start, end in zip([-1, *commas], [*commas, len(tokens)], strict=True)]


def _flat(statement: str, lexer: re.Pattern[str]) -> Iterator[Token]:
    for found in lexer.finditer(statement):
        text = found[0]
        if found["quoted"]:
            yield Token(QUOTED, text[1:-1].replace(2 * text[0], text[0]))
        elif not found["space"]:
            yield Token(text.upper() if text.isascii() else QUOTED, text)


def _nested(tokens: Iterator[Token], depth: int = 0) -> Tokens:
    found: list[Token] = []
    for token in tokens:
        if token.key == ")" and depth:
            return tuple(found)
        if token.key in ("'", '"', "`", ")") or depth > _DEPTH_MAX:
            raise ValueError(f"unexpected {token.key}")
        found.append(Token(GROUP, inner=_nested(tokens, depth + 1)) if token.key == "(" else token)
    if depth:
        raise ValueError("a parenthesis is not closed")
    return tuple(found)
