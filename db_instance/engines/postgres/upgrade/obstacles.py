"""Finds what a major upgrade would refuse or silently lose. A rehearsal cannot, because a clone drops some of it."""

from collections.abc import Sequence
from typing import Final, NamedTuple

import psycopg

from db_instance.engines.engine import EngineError
from db_instance.engines.postgres.configuration.settings import READER_SLOT
from db_instance.engines.postgres.sessions import Sessions

_NAMES_MAX: Final = 10


class Check(NamedTuple):
    """A query for the names of objects that an upgrade affects, and a message with a place for these names."""

    query: str
    message: str


_OF_CLUSTER: Final = (
    Check(
        "SELECT spcname FROM pg_tablespace WHERE oid >= 16384",
        "pg_upgrade cannot move the tablespaces {}: move their contents with ALTER TABLE ALL IN TABLESPACE ... SET"
        " TABLESPACE pg_default, and drop them",
    ),
    Check(
        "SELECT gid FROM pg_prepared_xacts",
        "the prepared transactions {} are open: end them with COMMIT PREPARED or ROLLBACK PREPARED",
    ),
    Check(
        f"SELECT slot_name FROM pg_replication_slots WHERE NOT temporary AND slot_name <> '{READER_SLOT}'",
        "the replication slots {} would be lost: let their consumers catch up, drop them with"
        " pg_drop_replication_slot, and create them again after the upgrade",
    ),
    Check(
        "SELECT subname FROM pg_subscription WHERE subenabled AND current_setting('server_version_num')::int < 170000",
        "before version 17, the subscriptions {} would lose their position: disable them, and create them again"
        " after the upgrade",
    ),
    Check(
        "SELECT datname FROM pg_database WHERE NOT datallowconn AND datname <> 'template0'",
        "the databases {} refuse connections: run ALTER DATABASE ... ALLOW_CONNECTIONS true, or drop them",
    ),
)

_IN_TABLESPACES: Final = Check(
    "SELECT current_database() || '.' || oid::regclass FROM pg_class WHERE reltablespace >= 16384",
    "those tablespaces hold {}",
)
_INVALID_INDEXES: Final = Check(
    """SELECT current_database() || '.' || indexrelid::regclass FROM pg_index JOIN pg_class ON oid = indexrelid
        WHERE NOT indisvalid AND relkind = 'i' AND relpersistence <> 't'""",
    "pg_upgrade would drop the invalid indexes {}: rebuild them with `sixfold extensions reindex` or REINDEX, or drop them",
)


async def upgrade_obstacles(sessions: Sessions) -> list[str]:
    """Return a sentence for each kind of obstacle, with the way out. Raises EngineError."""
    order = (_OF_CLUSTER[0], _IN_TABLESPACES, *_OF_CLUSTER[1:], _INVALID_INDEXES)
    return await run_checks(sessions, order)


async def run_checks(sessions: Sessions, checks: Sequence[Check]) -> list[str]:
    """Run the checks in every database, and return the messages of those that find something. Raises EngineError."""
    found: dict[Check, set[str]] = {each: set() for each in checks}
    try:
        for database in await sessions.databases():
            async with await sessions.connect_to(database) as session:
                for check in checks:
                    found[check].update(
                        name for (name,) in await (await session.execute(check.query)).fetchall()
                    )
    except psycopg.Error as error:
        raise EngineError(str(error)) from error
    return [check.message.format(_listed(names)) for check, names in found.items() if names]


def _listed(names: set[str]) -> str:
    more = len(names) - _NAMES_MAX
    return ", ".join(sorted(names)[:_NAMES_MAX]) + (f" and {more} more" if more > 0 else "")
