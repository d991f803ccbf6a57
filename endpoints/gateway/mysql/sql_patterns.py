"""The few patterns that the gateway matches in query text. Pure. Session state is never inferred from them.

The patterns expect the output of `without_comments`.
"""

import re
from typing import Final

from endpoints.gateway.mysql.prepared import CONTEXT_VARIABLES

_FLAGS: Final = re.IGNORECASE | re.DOTALL
_NAME: Final = rb"""(?:'[^'\\]*'|"[^"\\]*"|`[^`]*`|[\w.$%-]+)"""

_QUOTED: Final = rb"""(?:'(?:[^'\\]++|\\.?)*+'?+|"(?:[^"\\]++|\\.?)*+"?+|`[^`]*+`?+)"""
"""The closing quote is optional, because the gateway keeps only the start of a long query."""
_OPENS_CODE: Final = rb"/\*!(?:[0-8]\d{4}|(?!\d))"
"""The start of an executable comment. Higher version numbers exceed the server's, so it ignores those
comments.
"""
_COMMENT: Final = rb"/\*.*?(?:\*/|\Z)|(?:#|--(?=[\0- ]|\Z))[^\n]*+"
_TOKEN: Final = re.compile(rb"(%b)|%b|%b|\*/(?!\*)" % (_QUOTED, _OPENS_CODE, _COMMENT), _FLAGS)

NOTABLE: Final = re.compile(
    rb"(?:\s|%b|%b)*+(?:KILL|SET|COMMIT|ROLLBACK|CREATE|ALTER|PREPARE)\b" % (_OPENS_CODE, _COMMENT), _FLAGS
)
"""A prefilter for text with comments. If it does not match, neither do KILL, REPEATABLE, CREATE_TABLE,
PREPARE and TOKEN_ACCOUNT.
"""

KILL: Final = re.compile(rb"\s*KILL\s+(?:(QUERY)\s+|CONNECTION\s+)?(\d{1,10})[\s;]*\Z", _FLAGS)

REPEATABLE: Final = re.compile(
    rb"\s*(?:SET\s+(?:NAMES\s+'?\w+'?(?:\s+COLLATE\s+'?\w+'?)?|autocommit\s*=\s*[01])|COMMIT|ROLLBACK)\s*\Z",
    _FLAGS,
)
"""Statements that drivers send after a login. Replaying one on a new connection has the same effect."""

CREATE_TABLE: Final = re.compile(rb"\s*CREATE\s+TABLE\s", _FLAGS)

PREPARE: Final = re.compile(rb"\s*PREPARE\s+(\w+)\s+FROM\s+(?:'[^'\\]*+')++[\s;]*\Z", _FLAGS)
"""A single PREPARE whose statement text is a literal."""

_VARIABLES: Final = b"|".join((b"names|char|collation_", *CONTEXT_VARIABLES))
_MENTIONS_CONTEXT: Final = re.compile(b"use|execute|call|drop|" + _VARIABLES)
_CHANGES_CONTEXT: Final = re.compile(rb"(?:^|;)\s*+(?:use\b|execute\b|call\b|drop\s+(?:database|schema))")
_SETS: Final = re.compile(rb"(?:^|;)\s*+set\b")
_CONTEXT_VARIABLES: Final = re.compile(_VARIABLES)
EXECUTE: Final = re.compile(rb"\s*EXECUTE\b", _FLAGS)

_FIRST_STATEMENT: Final = rb"""(?!\s*(?:CREATE|ALTER)\b)(?:[^;'"`]|%b)*?""" % _QUOTED
"""Any prefix of the first statement that does not end within quotes."""
ASKS_FOR_ROW_COUNT: Final = re.compile(
    rb"\s*GET\s[^;]*ROW_COUNT|" + _FIRST_STATEMENT + rb"\bROW_COUNT\s*\(\s*\)", _FLAGS
)
ASKS_FOR_FOUND_ROWS: Final = re.compile(_FIRST_STATEMENT + rb"\bFOUND_ROWS\s*\(\s*\)", _FLAGS)
SHOWS_WARNINGS: Final = re.compile(rb"\s*(?:SHOW\s+(?:WARNINGS|ERRORS|COUNT)\b|GET\s)", _FLAGS)
"""These statements leave the warnings in place."""
ASKS_FOR_WARNINGS: Final = re.compile(
    SHOWS_WARNINGS.pattern + b"|" + _FIRST_STATEMENT + rb"@@(?:\w+\.)?(?:warning|error)_count",
    _FLAGS,
)

TOKEN_ACCOUNT: Final = re.compile(
    rb"(\s*(?:CREATE|ALTER)\s+USER\s+(?:IF\s+(?:NOT\s+)?EXISTS\s+)?%b(?:@%b)?\s+IDENTIFIED\s+WITH\s+)"
    rb"""['"`]?AWSAuthenticationPlugin\b['"`]?(?:\s+AS\s+['"]RDS['"])?""" % (_NAME, _NAME),
    _FLAGS,
)
"""Aurora's way to mark an account for IAM tokens."""


def without_comments(text: bytes) -> bytes:
    """The text with spaces in place of its comments, so that all positions stay the same."""
    if b"/*" not in text and b"#" not in text and b"--" not in text:
        return text
    return _TOKEN.sub(lambda found: found[1] or b" " * len(found[0]), text)


def may_change_context(text: bytes) -> bool:
    """Return False if the query cannot change the schema or one of CONTEXT_VARIABLES.

    With a backslash, the end of a string depends on sql_mode, so an apparent comment may not be one.
    """
    if not _MENTIONS_CONTEXT.search(lowered := text.lower()):
        return False
    bare = without_comments(lowered)
    is_ambiguous = b"\\" in text and b";" in text and bare != lowered
    return is_ambiguous or bool(
        _CHANGES_CONTEXT.search(bare) or (_SETS.search(bare) and _CONTEXT_VARIABLES.search(bare))
    )


def with_verifier(text: bytes, marking: re.Match[bytes], verifier: str) -> bytes:
    """Rewrite a statement that TOKEN_ACCOUNT matched, so that an unmodified server accepts it."""
    return text[: marking.end(1)] + f"caching_sha2_password AS '{verifier}'".encode() + text[marking.end() :]


def reads_diagnostics(text: bytes) -> bool:
    """Return whether the query reads the previous statement's diagnostics."""
    bare = without_comments(text)
    return any(each.match(bare) for each in (ASKS_FOR_ROW_COUNT, ASKS_FOR_FOUND_ROWS, ASKS_FOR_WARNINGS))


def is_token(password: bytes) -> bool:
    return b"/?" in password and b"X-Amz-Signature=" in password
