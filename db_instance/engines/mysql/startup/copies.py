"""Detaches a clone, a restored cluster or a backtracked cluster from the servers that its source talks to."""

import uuid
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from db_instance.engines.engine import DisabledLink
from db_instance.engines.mysql.files.data import MysqlData
from db_instance.engines.mysql.sessions import SqlError, SqlSession

_PURGED: Final = "purged-gtid"
"""A marker file with a GTID that is in no binary log. A replica of the abandoned history lacks it, so MySQL refuses
that replica with error 1236. Otherwise the replica would keep the undone rows and continue without an error."""

_GROUP: Final = "group"
"""A marker file with the identity of the multi-writer group, and with its purged GTID if it began with a backtrack."""

_STAGED: Final = "staged"
"""A marker file that a staging clone leaves to its copies: the logs have the values that its script has replaced."""

_PURGE_LOGS: Final = (
    "PURGE BINARY LOGS BEFORE now() + INTERVAL 1 YEAR",
    "SET sql_log_bin = OFF",
    "TRUNCATE mysql.general_log",
    "TRUNCATE mysql.slow_log",
    "SET sql_log_bin = ON",
)

_IDLE_EVENTS: Final = """(SELECT count(*) FROM information_schema.events
  WHERE status = 'ENABLED' AND @@event_scheduler <> 'ON')"""

_REPLICAS: Final = DisabledLink(
    "replication",
    "to earlier replicas",
    advice="Replicas outside the cluster may have rows that it lacks. Create them again from a new dump.",
)
_EVENTS: Final = DisabledLink(
    "setting",
    "event_scheduler",
    advice="To run the events: sixfold clusters set NAME --no-isolated --set event_scheduler=ON",
)
_FEDERATED: Final = DisabledLink(
    "setting",
    "federated",
    advice="To let FEDERATED tables reach the same servers as the source, set federated=FORCE instead of ON,"
    " and end the isolation.",
)


def without_federated(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that turn a copy's FEDERATED engine off; none if it is off anyway, or if the user has set
    FORCE."""
    values = [value.upper() for name, value in settings.items() if name.endswith("federated")]
    return {"federated": "OFF"} if set(values) - {"OFF", "0", "FORCE"} else {}


def without_event_scheduler(settings: Mapping[str, str]) -> dict[str, str]:
    """Remove the setting in all its spellings, such as `loose_event_scheduler`."""
    return {name: value for name, value in settings.items() if not name.endswith("event_scheduler")}


async def abandon_replicas(data: MysqlData) -> None:
    """Choose the purged GTID when the cluster begins a new history. `refusing_old_replicas` applies it."""
    await data.write_marker(_PURGED, f"{uuid.uuid4()}:1")


async def refusing_old_replicas(data: MysqlData) -> list[str]:
    """Return the statements that add the purged GTID. A writer runs them at each start, before it admits clients."""
    return purging(gtid) if (gtid := await purged_gtid(data)) else []


async def purged_gtid(data: MysqlData) -> str:
    return await data.read_marker(_PURGED)


def purging(gtid: str) -> list[str]:
    """Return the statements that add the GTID if the server lacks it.

    They add a new one with it, because replicas still have the first if RESET BINARY LOGS AND GTIDS has removed it.
    """
    return _purging(gtid, f"{gtid},{uuid.uuid4()}:1")


def _purging(gtid: str, added: str) -> list[str]:
    return [
        f"SET GLOBAL gtid_purged = if(gtid_subset('{gtid}', @@global.gtid_executed), '+', '+{added}')",
        "FLUSH NO_WRITE_TO_BINLOG ENGINE LOGS",  # the next reader must find the GTID on the volume
    ]


async def refusing_replicas_of_old_group(data: MysqlData, identity: str) -> list[str]:
    """Like `refusing_old_replicas`, for a member of a multi-writer group. A backtrack changes the group's `identity`.

    The GTID derives from that, because the group rejects a member with a GTID of its own.
    """
    known, _, gtid = (await data.read_marker(_GROUP)).partition(" ")
    if known != identity:
        gtid = known and f"{uuid.uuid5(uuid.NAMESPACE_OID, f'before {identity}')}:1"
        await data.write_marker(_GROUP, f"{identity} {gtid}")
    return _purging(gtid, gtid) if gtid else []


async def purging_staged_logs(data: MysqlData, *, is_staging: bool) -> Sequence[str]:
    """Return the statements that remove the logs of a staging clone from its copy, before that admits clients."""
    if is_staging:
        await data.write_marker(_STAGED, "yes")
        return ()
    return _PURGE_LOGS if await data.read_marker(_STAGED) else ()


async def note_logs_purged(data: MysqlData) -> None:
    await data.write_marker(_STAGED, "")


async def disabled_in_copy(
    session: SqlSession, settings: Mapping[str, str], *, is_copy: bool, refuses_replicas: bool
) -> tuple[DisabledLink, ...]:
    """List what is disabled in a copy or after a backtrack. `settings` are those that the user has chosen."""
    found = [_REPLICAS] if refuses_replicas else []
    if is_copy:
        found += [_FEDERATED] if without_federated(settings) else []
        with suppress(SqlError):  # clients use all connections, or the server has exited
            found += [_EVENTS] if await session.value(_IDLE_EVENTS) else []
    return tuple(found)
