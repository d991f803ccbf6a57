"""Finds what a major upgrade would refuse or silently lose. A rehearsal cannot, because a clone drops some of it."""

from typing import Final, NamedTuple

import psycopg

from db_instance.engines.engine import EngineError
from db_instance.engines.postgres.sessions import Sessions

_NAMES_MAX: Final = 10


class _Check(NamedTuple):
    """A query for the names of objects that prevent an upgrade, and a message with a place for these names."""

    query: str
    message: str


_OF_CLUSTER: Final = (
    _Check(
        "SELECT spcname FROM pg_tablespace WHERE oid >= 16384",
        "pg_upgrade cannot move the tablespaces {}: move their contents with ALTER TABLE ALL IN TABLESPACE ... SET"
        " TABLESPACE pg_default, and drop them",
    ),
    _Check(
        "SELECT gid FROM pg_prepared_xacts",
        "the prepared transactions {} are open: end them with COMMIT PREPARED or ROLLBACK PREPARED",
    ),
    _Check(
        "SELECT slot_name FROM pg_replication_slots WHERE NOT temporary",
        "the replication slots {} would be lost: let their consumers catch up, drop them with"
        " pg_drop_replication_slot, and create them again after the upgrade",
    ),
    _Check(
        "SELECT subname FROM pg_subscription WHERE subenabled AND current_setting('server_version_num')::int < 170000",
        "before version 17, the subscriptions {} would lose their position: disable them, and create them again"
        " after the upgrade",
    ),
    _Check(
        "SELECT datname FROM pg_database WHERE NOT datallowconn AND datname <> 'template0'",
        "the databases {} refuse connections: run ALTER DATABASE ... ALLOW_CONNECTIONS true, or drop them",
    ),
)

_IN_TABLESPACES: Final = _Check(
    "SELECT current_database() || '.' || oid::regclass FROM pg_class WHERE reltablespace >= 16384",
    "those tablespaces hold {}",
)
_INVALID_INDEXES: Final = _Check(
    """SELECT current_database() || '.' || indexrelid::regclass FROM pg_index JOIN pg_class ON oid = indexrelid
        WHERE NOT indisvalid AND relkind = 'i' AND relpersistence <> 't'""",
    "pg_upgrade would drop the invalid indexes {}: rebuild them with `sixfold reindex` or REINDEX, or drop them",
)


async def upgrade_obstacles(sessions: Sessions) -> list[str]:
    """Return a sentence for each kind of obstacle, with the way out. Raises EngineError."""
    found: dict[_Check, list[str]] = {}

    async def run(session: psycopg.AsyncConnection, *checks: _Check) -> None:
        async with session:
            for check in checks:
                rows = await (await session.execute(check.query)).fetchall()
                found.setdefault(check, []).extend(name for (name,) in rows)

    try:
        await run(await sessions.connect(), *_OF_CLUSTER)
        for database in await sessions.databases():
            await run(await sessions.connect_to(database), _IN_TABLESPACES, _INVALID_INDEXES)
    except psycopg.Error as error:
        raise EngineError(str(error)) from error
    order = (_OF_CLUSTER[0], _IN_TABLESPACES, *_OF_CLUSTER[1:], _INVALID_INDEXES)
    return [check.message.format(_listed(found[check])) for check in order if found.get(check)]


def _listed(names: list[str]) -> str:
    more = len(names) - _NAMES_MAX
    return ", ".join(sorted(names)[:_NAMES_MAX]) + (f" and {more} more" if more > 0 else "")
