"""Rewrites the few mysqldump statements that need privileges which a cluster's administrator lacks.

Only lines in mysqldump's own format are changed, and never within a string or a comment. Line numbers are
preserved, so mysql's errors point into the user's file.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from io import BytesIO
from typing import Final

from operations.client_programs import whole_lines
from operations.mysql.other_servers import OtherServerDump

_LOG_AND_GTIDS: Final = re.compile(
    rb"SET @@SESSION\.SQL_LOG_BIN(?:= 0| = @MYSQLDUMP_TEMP_LOG_BIN);\s*$"
    rb"|SET @@GLOBAL\.GTID_PURGED=(?:/\*!80000 '\+'\*/ )?'[\w:,-]*(?:';)?\s*$"
)
_STATISTICS: Final = re.compile(rb"/\*!50606 SET GLOBAL INNODB_STATS_AUTO_RECALC=\S+ \*/;\s*$")
_DATABASE: Final = re.compile(
    rb"(?:CREATE DATABASE /\*!32312 IF NOT EXISTS\*/|/\*!40000 DROP DATABASE IF EXISTS) `((?:[^`]|``)+)`"
)
_OTHER_SECTION: Final = re.compile(rb"USE `|/\*!40103 SET TIME_ZONE=@OLD_TIME_ZONE")
_ROOT_AS_DEFINER: Final = re.compile(
    rb"""((?:CREATE |/\*!\d+ CREATE\*/ )?(?:/\*!\d+ )?DEFINER=)(?:`root`@`[^`]*`|"root"@"[^"]*")"""
)
_SQL_MODE: Final = re.compile(rb"(?:/\*!\d+ )?SET (?:SESSION |@@)?sql_mode\s*=(.*)", re.I)

_BODY_ENDS: Final = (b" */;;\n", b" */ ;;\n")
_LAST_SEMICOLON: Final = re.compile(rb";(?=\s+\*/ ?;;\n)")
"""A trigger or an event that was sent together with further statements keeps its semicolon. mysqldump puts that into
a version comment, where it is a syntax error."""

_OPENING: Final = re.compile(rb"""['"`]|/\*""")


def adapted(chunks: Iterable[bytes], notify: Callable[[str], None]) -> Iterator[bytes]:
    """Yield the rewritten script. `notify` is called once for each kind of change."""
    quotes, dump = _Quotes(), _Dump(cache(notify))
    for block in whole_lines(chunks):
        for line in BytesIO(block):
            rewritten = dump.adapted(line, is_code=not quotes.opened)
            quotes.follow(line)
            ends_body = not quotes.opened and line.endswith(_BODY_ENDS)
            yield _LAST_SEMICOLON.sub(b"", rewritten) if ends_body else rewritten


class _Dump:
    """A line-by-line rewriter for one script."""

    def __init__(self, notify: Callable[[str], None]) -> None:
        self._notify = notify
        self._other_server = OtherServerDump(notify)
        self._in_own_schema = False
        """Whether the current lines belong to the schema `mysql`."""
        self._had_own_schema = False
        """Whether the dump had that schema. A dump returns to each schema for its views."""
        self._skips = False
        """Whether the last line that began as code was skipped. The lines that continue its string are
        skipped too.
        """

    def adapted(self, line: bytes, *, is_code: bool) -> bytes:
        if is_code:
            self._skips = self._is_left_out(line)
        if self._skips:
            return b"\n"
        if is_code and (found := _ROOT_AS_DEFINER.match(line)):
            self._notify("views, triggers, routines and events of root get your account as their DEFINER")
            line = found[1] + b"CURRENT_USER" + line[found.end() :]
        return self._other_server.adapted(line) if is_code else line

    def _is_left_out(self, line: bytes) -> bool:
        if found := _DATABASE.match(line):
            self._in_own_schema = found[1] == b"mysql"
            self._had_own_schema |= self._in_own_schema
        elif line.startswith(b"USE `mysql`;"):
            self._in_own_schema = self._had_own_schema
        elif _OTHER_SECTION.match(line):
            self._in_own_schema = False
        if self._in_own_schema:
            self._notify("the schema `mysql` is skipped: recreate the accounts with CREATE USER and GRANT")
            return True
        if _LOG_AND_GTIDS.match(line):
            self._notify("SQL_LOG_BIN and GTID_PURGED are left out, so that the rows reach the readers")
            return True
        return _STATISTICS.match(line) is not None


class _Quotes:
    """A lexer that tracks whether the next line begins within a string, a quoted name or a comment."""

    def __init__(self) -> None:
        self.opened = b""
        """The opening delimiter; empty in code."""
        self._escapes = True

    def follow(self, line: bytes) -> None:
        if not self.opened and (mode := _SQL_MODE.match(line)):
            self._escapes = b"NO_BACKSLASH_ESCAPES" not in mode[1].upper()
        text = self.opened + b" " + line
        closed = _closed(escapes=self._escapes).match(text)
        assert closed is not None
        opening = _OPENING.match(text, closed.end())
        self.opened = opening[0] if opening else b""


@cache
def _closed(*, escapes: bool) -> re.Pattern[bytes]:
    """Matches up to the first quote or comment that the text does not close. /*! and /*+ begin code."""
    string = rb"Q[^Q\\]*(?:\\.[^Q\\]*)*Q" if escapes else rb"Q[^Q]*Q"
    strings = b"|".join(string.replace(b"Q", quote) for quote in (b"'", b'"'))
    comments = rb"(?:#|--\s).*|/\*[!+]|/\*.*?\*/"
    return re.compile(rb"""(?:[^'"`#/-]+|%s|`[^`]*`|%s|-|/(?!\*))*""" % (strings, comments), re.S)
