"""Replication of PostgreSQL's WAL between regions.

A position is a byte offset in the WAL, and a divergence point is "TIMELINE:BYTES". Each region has a replication
slot for every other one. The primary's slots advance as secondary regions receive WAL. A secondary region advances
its slots itself; it needs them once it is promoted.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from cluster.regions import Progress, receives_nothing
from db_instance.engines.data_directory import output_of
from db_instance.engines.engine import EngineError
from db_instance.engines.local_writes import write_in_thread
from db_instance.engines.postgres.configuration.settings import HOLD_FILE, READER_SLOT, configuration
from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.files.start import ClusterState, is_in_state, serves_readers
from db_instance.engines.postgres.files.wal_files import lsn_bytes, lsn_text
from db_instance.engines.postgres.monitoring.monitor import MUST_LEAVE, Monitor
from db_instance.engines.postgres.sandbox import PostgresSandbox
from volume.limits import GIB, MIB

_SLOT: Final = "sixfold_region_"
DELETE_SLOTS_OF_USERS: Final = (
    f"find pg_replslot -mindepth 1 -maxdepth 1 ! -name '{_SLOT}*' ! -name {READER_SLOT} -exec rm -r {{}} +"
)

_MARK: Final = "region"
"""A marker file with the volume's mark and, if the region became the primary under this mark, its first own timeline."""

_MARGIN_BYTES: Final = 64 * MIB
"""A region that fails back is rewound to slightly before the divergence point, and needs the WAL from there on."""

_KEPT_BYTES_MAX: Final = 16 * GIB
"""The most WAL that is retained for an unreachable region."""

_POSITION: Final = """
(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END - '0/0')::bigint
"""

_SLOTS: Final = f"""
{_POSITION} AS position, pg_is_in_recovery() AS follows,
(SELECT coalesce(json_object_agg(slot_name, json_build_array(restart_lsn - '0/0', active_pid)), '{{}}')
   FROM pg_replication_slots WHERE starts_with(slot_name, '{_SLOT}')) AS slots
"""

_PROGRESS: Final = f"""
{_POSITION} AS position, pg_is_in_recovery() AS follows, extract(epoch FROM now())::float8 AS now_s,
extract(epoch FROM greatest(pg_last_xact_replay_timestamp(), checkpoint_time))::float8 AS repeated_s,
(latest_end_lsn - '0/0')::bigint AS known_end,
extract(epoch FROM last_msg_send_time)::float8 AS sent_s,
extract(epoch FROM last_msg_receipt_time)::float8 AS received_s
-- A receiver sets both times to its own start. They differ once a message has arrived.
FROM pg_control_checkpoint() LEFT JOIN pg_stat_wal_receiver
  ON status = 'streaming' AND last_msg_send_time <> last_msg_receipt_time
"""


def slot_of(region: str) -> str:
    """Return the name of the region's slots, and of its connection to the primary."""
    return _SLOT + region.replace("-", "_")


def is_of_region(slot: str) -> bool:
    return slot.startswith(_SLOT)


class WalShipping:
    """Implements `engine.LogShipping` with physical replication slots and timelines."""

    def __init__(self, data: DataDirectory, sandbox: PostgresSandbox, monitor: Monitor) -> None:
        self.server_runs = False
        self.loses_commits = False
        """The argument of `set_mark`."""
        self._data = data
        self._sandbox = sandbox
        self._monitor = monitor
        self._own_timeline = 0
        self._complete_s = 0.0
        self._has_others = False
        sandbox.folder.write(HOLD_FILE, b"")

    async def mark(self) -> str:
        return (await self._data.read_marker(_MARK)).partition(" ")[0]

    async def global_database(self) -> str:
        """Return the id of the global database that the mark belongs to."""
        return (await self.mark()).partition("/")[0]

    async def set_mark(self, mark: str, *, diverges: bool, loses_commits: bool = False) -> None:
        self.loses_commits = loses_commits
        if await self.mark() != mark:
            timeline = await self._data.last_timeline(await self._control()) + 1 if diverges else 0
            await self._data.write_marker(_MARK, f"{mark} {timeline}")
        if diverges:
            self._own_timeline = int((await self._data.read_marker(_MARK)).split()[1])

    async def must_diverge(self) -> bool:
        """Return True if the next start must begin a new timeline."""
        return bool(self._own_timeline) and not await self._data.history(self._own_timeline)

    async def can_follow(self, divergence_points: Sequence[str]) -> bool:
        control = await self._control()
        for divergence in divergence_points:
            timeline, position = map(_number, divergence.partition(":")[::2])
            if (
                await self._data.last_timeline(control) > timeline
                or lsn_bytes(control["Latest checkpoint location"]) >= position
                or await self._has_record(timeline, position)
            ):
                return False
        return serves_readers(control)

    async def _has_record(self, timeline: int, position: int) -> bool:
        """Return True if a complete record begins at or after the position."""
        program = self._sandbox.binaries.folder / "pg_waldump"
        if await output_of(program, "--version") is None:
            raise EngineError(f"{program} does not run")
        where = ("-p", str(self._data.path / "pg_wal"), "-t", str(timeline), "-s", lsn_text(position))
        return await output_of(program, *where, "--limit=1", "--quiet") is not None

    async def final_position(self) -> str:
        control = await self._control()
        if not is_in_state(control, ClusterState.SHUT_DOWN):
            return ""
        # The last record begins here. A secondary replays whole records, so it is past this byte only at the end.
        return str(lsn_bytes(control["Latest checkpoint location"]) + 1)

    async def keep_log(self, positions: Mapping[str, str]) -> None:
        self._has_others = bool(positions)
        wanted = {slot_of(name): _number(position or "0") for name, position in positions.items()}
        row = await self._query(_SLOTS)
        for slot, (kept_from, sender) in row.slots.items():
            if slot not in wanted or kept_from is None:
                await self._query(
                    "pg_terminate_backend(%s::int, 1000), pg_drop_replication_slot(%s)", sender, slot
                )
                continue
            needed = min(wanted[slot], row.position) - _MARGIN_BYTES if row.follows else 0
            needed = max(needed, row.position - _KEPT_BYTES_MAX)
            if needed > kept_from and not sender:
                await self._query("pg_replication_slot_advance(%s, %s)", slot, lsn_text(needed))
        for slot in wanted.keys() - row.slots.keys():
            await self._query("pg_create_physical_replication_slot(%s, true)", slot)

    async def progress(self, awaits: str) -> Progress:
        row = await self._query(_PROGRESS)
        found = Progress(True, str(row.position), reached=bool(awaits) and row.position >= _number(awaits))
        if not row.follows:
            return found._replace(divergence=await self._divergence())
        has_all = row.known_end is not None and row.position >= row.known_end
        self._complete_s = max(self._complete_s, row.repeated_s, row.sent_s if has_all else 0.0)
        if row.sent_s is None:
            error = self._sandbox.last_error()
            found = found._replace(
                problem=receives_nothing(error, log_is_gone="already been removed" in error)
            )
        return found._replace(
            complete_s=self._complete_s,
            lag_s=max(0.0, (row.received_s if has_all else row.now_s) - self._complete_s),
            lag_bytes=max(0, (row.known_end or 0) - row.position),
        )

    async def is_delivered(self, position: str) -> bool:
        slots = (await self._query(_SLOTS)).slots
        return any((received or 0) >= _number(position) for received, _ in slots.values())

    async def hold_commits(self, regions: Sequence[str]) -> None:
        names = ", ".join(map(slot_of, regions))
        settings = {"synchronous_standby_names": f"ANY 1 ({names})"} if regions else {}
        await write_in_thread(lambda: self._sandbox.folder.write(HOLD_FILE, configuration(settings).encode()))
        if self.server_runs:
            await self._query("pg_reload_conf()")

    def close(self) -> None:
        self._monitor.close()

    async def _divergence(self) -> str:
        if not self._own_timeline:
            return ""
        parent, position, *_ = (await self._data.history(self._own_timeline)).splitlines()[-1].split()
        return f"{parent}:{lsn_bytes(position)}"

    async def _control(self) -> dict[str, str]:
        return await self._data.control_data(self._sandbox.binaries)

    async def _query(self, columns: str, *values: object) -> Any:
        """Run a query. Without other regions no further one follows, so the session is then closed."""
        leaves = MUST_LEAVE if self._has_others else "true AS must_leave"
        return await self._monitor.locked_query(f"SELECT {leaves}, {columns}", values)


def _number(text: str) -> int:
    if not text.isdecimal():
        raise EngineError(f"{text!r} is not a position in PostgreSQL's WAL")
    return int(text)
