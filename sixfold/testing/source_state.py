"""Tells whether a cluster has changed, so that an earlier clone no longer has its present state."""

from typing import Final, NamedTuple

from cluster.engine import EngineName
from sixfold.testing.cluster import Cluster
from sixfold.testing.drivers import DRIVERS, rows

# ALTER SYSTEM writes no WAL. Its file's time is in whole seconds, so it identifies a version only after that second.
_POSTGRES: Final = """
SELECT pg_current_wal_insert_lsn() - '0/0', pg_current_snapshot()::text, pg_postmaster_start_time()::text,
       (CASE WHEN modification > now() - interval '1.1 s' THEN now() ELSE modification END)::text,
       ARRAY(SELECT each::text FROM pg_show_all_file_settings() AS each)
  FROM pg_stat_file('postgresql.auto.conf', true)"""

_MYSQL: Final = "SELECT 0, @@global.gtid_executed, @@global.server_uuid"

_IDLE_WAL_BYTES: Final = 96
"""Some seconds after a checkpoint, an idle PostgreSQL logs its running transactions: 56 bytes, and perhaps a page header."""


class SourceState(NamedTuple):
    """A cluster's position in its history."""

    wal_bytes: int
    """This also shows changes without a transaction, such as a VACUUM. It is 0 for MySQL, which gives each a GTID."""
    marks: tuple[object, ...]
    """The finished transactions, the server's identity, and its settings."""

    def is_still(self, earlier: "SourceState") -> bool:
        return self.marks == earlier.marks and 0 <= self.wal_bytes - earlier.wal_bytes <= _IDLE_WAL_BYTES


def present_state(cluster: Cluster, known: SourceState | None) -> SourceState | None:
    """Return a state that every clone from now on includes: `known` if nothing has changed, or None if that is unknown."""
    state = _read(cluster)
    if state and known and state.is_still(known):
        return known
    checkpoint(cluster)
    return state and (after := _read(cluster)) and state._replace(wal_bytes=after.wal_bytes)


def checkpoint(cluster: Cluster) -> None:
    """Make PostgreSQL's asynchronous commits durable, and save each clone the replay of the migrations."""
    if cluster.engine is EngineName.POSTGRES:
        with cluster.connect() as session:
            session.execute("CHECKPOINT")


def _read(cluster: Cluster) -> SourceState | None:
    try:
        with cluster.connect() as session:
            ((wal_bytes, *marks),) = rows(
                session, _MYSQL if cluster.engine is EngineName.MYSQL else _POSTGRES
            )
    except DRIVERS[cluster.engine].error:
        return None
    return SourceState(int(wal_bytes), tuple(marks))
