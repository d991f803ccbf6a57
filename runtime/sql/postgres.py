"""Opens Sixfold's own PostgreSQL sessions, in autocommit mode. The functions raise psycopg.Error.

A cluster gets startup options, because some settings act before the first statement. The settings that change
results follow as statements, so `SET ... TO DEFAULT` still gives the user's values to the user's functions.
"""

import os
import socket
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

import psycopg

from cluster.engine import EngineName
from cluster.engines.software import OFFERED
from cluster.settings.postgres_sessions import (
    ISOLATION,
    OF_SUPERUSER,
    RESULTS,
    TIMEOUTS,
    UNRESTRICTED,
    as_options,
    known_to,
    startup_settings,
)
from runtime.sql.environment import libpq_variables_hidden

_OLDEST: Final = int(OFFERED[EngineName.POSTGRES][0])
_NEWEST: Final = int(OFFERED[EngineName.POSTGRES][-1])
_NEWER_SETTINGS: Final = startup_settings(_NEWEST).keys() - startup_settings(_OLDEST).keys()

_IF_SUPERUSER: Final = (
    "FROM pg_catalog.pg_roles WHERE rolname OPERATOR(pg_catalog.=) session_user AND rolsuper"
)
_IF_ASYNCHRONOUS: Final = (
    "WHERE pg_catalog.current_setting('synchronous_commit') OPERATOR(pg_catalog.=) 'off'"
)


class SessionKind(NamedTuple):
    """What a session gets, apart from the settings that lift the user's limits."""

    startup: Mapping[str, str] = startup_settings(_NEWEST)
    """The settings that are sent as startup options."""
    results: Mapping[str, str] = RESULTS


IN_CLUSTER: Final = SessionKind()

WITH_USERS_RESULTS: Final = SessionKind(results={})
"""For statements that need the database's search_path and formats, such as CREATE EXTENSION and REINDEX."""

FOR_REQUEST: Final = SessionKind(startup_settings(_OLDEST))
"""For frequent sessions with a cluster of an unknown version. No version refuses and logs their first attempt."""

AT_SOURCE: Final = SessionKind(startup={})
"""For an import's source, whose role may be no superuser, and whose connection pooler may refuse startup options."""


def connect(conninfo: str = "", kind: SessionKind = IN_CLUSTER, **parameters: Any) -> psycopg.Connection[Any]:
    """Connect with psycopg's parameters."""
    try:
        with libpq_variables_hidden():
            session = psycopg.connect(conninfo, **_parameters(kind), **parameters)
    except psycopg.OperationalError as error:
        # A server tells its version only after it has accepted the options. libpq gives no error code here.
        if not any(name in str(error) for name in _NEWER_SETTINGS & kind.startup.keys()):
            raise
        return connect(conninfo, kind._replace(startup=known_to(_OLDEST, kind.startup)), **parameters)
    try:
        for statement in _statements(kind, major_of(session)):
            session.execute(statement)
    except BaseException:
        session.close()
        raise
    return session


async def connect_async(kind: SessionKind, **parameters: Any) -> psycopg.AsyncConnection[Any]:
    """Like `connect`, for a service. The server must know all startup options of `kind`."""
    session = await psycopg.AsyncConnection.connect(**_parameters(kind), **parameters)
    try:
        for statement in _statements(kind, major_of(session)):
            await session.execute(statement)
    except BaseException:
        await session.close()
        raise
    return session


def disconnect(session: psycopg.AsyncConnection[Any]) -> None:
    """End the session without waiting. A statement that another task runs on it fails."""
    if not session.lock.locked():
        session.pgconn.finish()
        return
    # psycopg's C code holds a pointer to the connection while it waits, so only the last reference may free it.
    with suppress(OSError, psycopg.Error), socket.socket(fileno=os.dup(session.fileno())) as link:
        link.shutdown(socket.SHUT_RDWR)


def major_of(session: psycopg.BaseConnection[Any]) -> int:
    return session.info.server_version // 10_000


def _parameters(kind: SessionKind) -> dict[str, Any]:
    return {"options": as_options(kind.startup), "client_encoding": "UTF8", "autocommit": True}


def _statements(kind: SessionKind, major: int) -> Iterator[str]:
    """Yield what the startup options have left to do. An old WAL sender takes only one statement at a time."""

    def missing(settings: Mapping[str, str]) -> dict[str, str]:
        return {name: value for name, value in known_to(major, settings).items() if name not in kind.startup}

    # The user's timeouts still apply to these, and SET is much faster than a session's first SELECT.
    yield from (f"SET {name} = '{value}'" for name, value in missing({**TIMEOUTS, **ISOLATION}).items())
    for settings, condition in (
        ({**UNRESTRICTED, **kind.results}, ""),
        (OF_SUPERUSER, _IF_SUPERUSER),
        ({"synchronous_commit": "local"}, _IF_ASYNCHRONOUS),  # what a command reports is durable
    ):
        if calls := [
            f"pg_catalog.set_config('{it}', '{value}', false)" for it, value in missing(settings).items()
        ]:
            yield f"SELECT {', '.join(calls)} {condition}"
