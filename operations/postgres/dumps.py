"""Rewrites the few statements of a dump that would fail in a Sixfold cluster.

Tablespaces are rewritten in any script. Roles and databases are rewritten only between the first and the last
comment of pg_dump or pg_dumpall. Line numbers are preserved, so psql's errors point into the user's file.
"""

import re
from collections.abc import Callable
from typing import Final

from operations.postgres.script_parts import Part, PartKind

WHY_IN_PLACE: Final = (
    "a directory outside the volume would exist on one machine only, and a failover would lose it"
)

_TABLESPACE: Final = re.compile(
    rb"""create\s+tablespace\s*(" *"|\S+).*?\blocation\s*(e?' +'(?:\s+' *')*|\$ +\$)""", re.S
)
_BORDER: Final = re.compile(rb"-- PostgreSQL database (?:cluster )?dump( complete)?")
_OBJECT: Final = re.compile(
    rb'((?:create|alter|drop) (?:role|database|tablespace)) (?:if exists )?(" *"|[^\s;]+)'
)
_GRANTOR: Final = re.compile(rb'grant .*( granted by (" *"|[^\s;]+));')
_SETTING: Final = re.compile(
    rb"set (client_encoding|standard_conforming_strings|default_transaction_read_only) = .*;"
)


def makes_tablespace_elsewhere(part: Part) -> bool:
    return _TABLESPACE.match(part.code) is not None


class DumpAdapter:
    """A part-by-part rewriter for one psql script."""

    def __init__(self, user: bytes, database: bytes, notify: Callable[[str], None]) -> None:
        """`user` and `database` are those of psql's first connection, so they exist."""
        self._user, self._database, self._notify = user, database, notify
        self._open_dumps = 0
        self._database_exists = True
        self._superusers: set[bytes] = set()
        self._settings: dict[bytes, bytes] = {}
        self._restrict_key = b""

    def adapted(self, part: Part) -> bytes:
        """Return the rewritten part. Call this for all parts, in order."""
        if part.kind is PartKind.STATEMENT:
            if found := _TABLESPACE.match(part.code):
                return self._in_place(part.text, found)
            if self._open_dumps > 0:
                return self._statement(part)
        elif part.kind is PartKind.BETWEEN and (border := _BORDER.fullmatch(part.text)):
            self._open_dumps += -1 if border[1] else 1
        elif part.kind is PartKind.COMMAND and (found := re.match(rb"\\(un)?restrict (\w+)", part.text)):
            self._restrict_key = b"" if found[1] else found[2]
        return part.text

    def _in_place(self, text: bytes, found: re.Match[bytes]) -> bytes:
        name, place = (text[slice(*found.span(group))] for group in (1, 2))
        self._notify(
            f"tablespace {_decoded(name)} is created in place, not at {_decoded(place)}: {WHY_IN_PLACE}"
        )
        return text[: found.start(2)] + b"''" + b"\n" * place.count(b"\n") + text[found.end(2) :]

    def _statement(self, part: Part) -> bytes:
        if found := _OBJECT.match(part.code):
            return self._about_object(found[1], part.text[slice(*found.span(2))], part)
        if found := _SETTING.fullmatch(part.code):
            self._settings[found[1]] = part.text
        elif (found := _GRANTOR.match(part.code)) and part.text[slice(*found.span(2))] in self._superusers:
            # PostgreSQL records a superuser's grants under the bootstrap superuser, which has another name
            # here.
            return part.text[: found.start(1)] + b";"
        return part.text

    def _about_object(self, action: bytes, written: bytes, part: Part) -> bytes:
        name = written[1:-1].replace(b'""', b'"') if written.startswith(b'"') else written
        match action:
            case b"drop role" if name == self._user:
                return b""
            case b"create role" if name == self._user:
                self._notify(f"role {_decoded(name)} already exists, and is skipped")
                return b""
            case b"alter role" if name == self._user and re.search(rb" no(superuser|login)\b", part.code):
                self._notify(
                    f"role {_decoded(name)} keeps its privileges and its password: the dump would lock it out"
                )
                return b""
            case b"alter role" if b" with superuser " in part.code:
                self._superusers.add(written)
            case b"create database" if name == self._database and self._database_exists:
                self._notify(
                    f"database {_decoded(name)} already exists, and keeps its encoding, collation and"
                    " tablespace; a dump made with --clean replaces it"
                )
                return b""
            case b"drop database":
                return self._drop_database(name, written)
            case b"drop role" | b"drop tablespace":
                return b"%s IF EXISTS %s;" % (action.upper(), written)
        return part.text

    def _drop_database(self, name: bytes, written: bytes) -> bytes:
        # The instance itself has a session in `postgres`.
        drop = b"DROP DATABASE IF EXISTS %s%s;" % (written, b" WITH (FORCE)" if name == b"postgres" else b"")
        if name == self._database:
            self._database_exists = False
        if name in (self._database, b"template1") and not self._database_exists:  # psql is in that database
            return self._connect(b"postgres" if name == b"template1" else b"template1") + drop
        return drop

    def _connect(self, database: bytes) -> bytes:
        """Return the commands that switch psql to another database, with the dump's settings."""
        command = rb"\connect %s \\ " % database
        if key := self._restrict_key:  # a dump forbids meta-commands, except around its own \connect
            command = rb"\unrestrict %s \\ %s\restrict %s \\ " % (key, command, key)
        return command + b"".join(self._settings.values())


def _decoded(text: bytes) -> str:
    return text.decode(errors="backslashreplace")
