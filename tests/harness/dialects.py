"""Lets one stress test run with either engine: chooses the dialect, and compares the contents of two servers."""

import argparse
import os
import time
from collections.abc import Callable, Mapping
from types import ModuleType
from typing import Any, Final, NamedTuple

import psycopg
import pymysql

from cluster.engine import EngineName
from tests.harness import mysql_dialect, postgres_dialect
from tests.harness.waiting import becomes_true

Connection = postgres_dialect.Connection | mysql_dialect.Connection
Connect = Callable[[], Connection]


class NoSuchServer(Exception):
    """No server with the wanted role answers."""


DIALECTS: Final = {EngineName.POSTGRES: postgres_dialect, EngineName.MYSQL: mysql_dialect}
ERRORS: Final = (psycopg.Error, pymysql.Error, NoSuchServer)

_SHOWN_MAX: Final = 3
_AGAIN_S: Final = 0.2


def dialect_of(it: Connection | Exception) -> ModuleType:
    """Of a connection, or of a driver's error."""
    return mysql_dialect if isinstance(it, pymysql.Connection | pymysql.Error) else postgres_dialect


def add_engine_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--engine",
        type=EngineName,
        choices=list(EngineName),
        default=EngineName.POSTGRES,
        help="default: %(default)s",
    )


def add_version_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--engine-version", default="", metavar="VERSION", help="such as 15 or 9.6")


def version_under_test(engine: EngineName) -> str:
    """The version that SIXFOLD_TEST_POSTGRES or SIXFOLD_TEST_MYSQL names; empty for the default."""
    return os.environ.get(f"SIXFOLD_TEST_{engine.name}", "")


class Contents(NamedTuple):
    """All rows of a database, and its replication position."""

    tables: dict[str, list[tuple[Any, ...]]]
    """Rows in the order of their first column."""
    position: str


def contents(connection: Connection) -> Contents:
    dialect = dialect_of(connection)
    names = [name for (name,) in connection.execute(dialect.TABLES).fetchall()]
    tables = {name: connection.execute(f"SELECT * FROM {name} ORDER BY 1").fetchall() for name in names}
    return Contents(tables, dialect.position(connection))


def differences(expected: Contents, found: Contents) -> list[str]:
    """Compares row by row."""
    lines = []
    if found.tables.keys() != expected.tables.keys():
        lines.append(f"tables {sorted(found.tables)} instead of {sorted(expected.tables)}")
    for name in sorted(found.tables.keys() & expected.tables.keys()):
        if found.tables[name] != expected.tables[name]:
            keys = sorted({row[0] for row in set(found.tables[name]) ^ set(expected.tables[name])})
            lines.append(f"{name}: {len(keys)} rows differ, first {keys[:_SHOWN_MAX]}")
    if found.position != expected.position:
        lines.append(f"GTIDs {found.position} instead of {expected.position}")
    return lines


def damage(connect: Connect) -> list[str]:
    """The corruption that the engine's own checker finds."""
    with connect() as connection:
        return dialect_of(connection).check(connection)


def unequal_readers(writer: Connect, readers: Mapping[str, Connect], within_s: float) -> list[str]:
    """Wait until each reader is undamaged and has what the writer has. Returns what is still wrong. No client may write."""
    deadline, lines = time.monotonic() + within_s, []
    for name, reader in readers.items():
        left_s = deadline - time.monotonic()
        is_equal = becomes_true(lambda it=reader: not _compare(writer, it), left_s, _AGAIN_S)
        found = [] if is_equal else _compare(writer, reader) or ["it caught up too late"]
        lines += [f"{name}: {line}" for line in found or damage(reader)]
    return lines


def _compare(writer: Connect, reader: Connect) -> list[str]:
    try:
        with reader() as reading, writer() as writing:
            return differences(contents(writing), contents(reading))
    except ERRORS as error:  # a reader may restart on a new read snapshot, or lack a new table
        return [f"no answer: {error}"]
