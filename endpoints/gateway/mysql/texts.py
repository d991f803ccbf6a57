"""The few things that the gateway reads in a query's text. Pure. A session's state is never guessed from them."""

import re
from typing import Final

_FLAGS: Final = re.IGNORECASE | re.DOTALL
_NAME: Final = rb"""(?:'[^'\\]*'|"[^"\\]*"|`[^`]*`|[\w.$%-]+)"""

KILL: Final = re.compile(rb"\s*KILL\s+(?:(QUERY)\s+|CONNECTION\s+)?(\d{1,10})[\s;]*\Z", _FLAGS)

REPEATABLE: Final = re.compile(
    rb"(?:SET (?:NAMES '?\w+'?(?: COLLATE '?\w+'?)?|autocommit ?= ?[01])|COMMIT|ROLLBACK)\Z", _FLAGS
)
"""What drivers send after a login. On a new connection it has the same effect."""

CREATE_TABLE: Final = re.compile(rb"\s*CREATE\s+TABLE\s", _FLAGS)

PREPARE: Final = re.compile(rb"\s*PREPARE\s+(\w+)\s+FROM\s+(?:'[^'\\]*+')++[\s;]*\Z", _FLAGS)
"""One statement, whose text stands in it."""

MAY_CHANGE_CONTEXT: Final = re.compile(rb"\b(?:use|names|execute|drop)\b|sql_mode|char|collation_", _FLAGS)
"""Other statements leave the schema, sql_mode and the character set as they are. Stored programs put these back."""

_FIRST_STATEMENT: Final = rb"""(?!\s*(?:CREATE|/\*!))(?:[^;']|'(?:[^'\\]|\\.)*+')*?"""
"""Any start of the first statement that does not end within a string."""
ASKS_FOR_ROWS: Final = re.compile(
    rb"\s*GET\s[^;]*ROW_COUNT|" + _FIRST_STATEMENT + rb"\b(?:ROW_COUNT|FOUND_ROWS)\s*\(\s*\)", _FLAGS
)
ASKS_FOR_WARNINGS: Final = re.compile(
    rb"\s*(?:SHOW\s+(?:WARNINGS|ERRORS|COUNT)\b|GET\s)|"
    + _FIRST_STATEMENT
    + rb"@@(?:\w+\.)?(?:warning|error)_count",
    _FLAGS,
)

TOKEN_ACCOUNT: Final = re.compile(
    rb"(\s*(?:CREATE|ALTER)\s+USER\s+(?:IF\s+(?:NOT\s+)?EXISTS\s+)?%b(?:@%b)?\s+IDENTIFIED\s+WITH\s+)"
    rb"""['"`]?AWSAuthenticationPlugin\b['"`]?(?:\s+AS\s+['"]RDS['"])?""" % (_NAME, _NAME),
    _FLAGS,
)
"""Aurora's way to mark an account for IAM tokens."""


def with_verifier(marking: re.Match[bytes], verifier: str) -> bytes:
    """The statement that TOKEN_ACCOUNT has matched, for an unmodified server."""
    return marking[1] + f"caching_sha2_password AS '{verifier}'".encode() + marking.string[marking.end() :]


def looks_back(text: bytes) -> bool:
    """Whether it asks about the statement before it."""
    return bool(ASKS_FOR_ROWS.match(text) or ASKS_FOR_WARNINGS.match(text))


def is_token(password: bytes) -> bool:
    return b"/?" in password and b"X-Amz-Signature=" in password
