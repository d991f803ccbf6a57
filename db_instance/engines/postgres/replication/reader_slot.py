"""Keeps the WAL that readers have not received yet, with one replication slot that the writer's instance advances.

The slot is on the volume, so it outlasts a failover. No reader streams through it: a reader therefore also works
without it, and a dead reader's feedback does not stay in it and hold VACUUM back. Users' slots and settings come first.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

import psycopg

from db_instance.engines.data_directory import output_of
from db_instance.engines.engine import Activity
from db_instance.engines.postgres.configuration.settings import DEFAULTS, READER_SLOT, effective
from db_instance.engines.postgres.files.wal_files import lsn_text
from db_instance.engines.postgres.monitoring.monitor import MUST_LEAVE, Monitor, SlotState
from db_instance.engines.postgres.postmaster import Postmaster
from volume.limits import GIB, MIB

KEPT_BYTES_MAX: Final = 4 * GIB
"""The most WAL that is kept for readers. A reader that is further behind restarts on a new read snapshot."""

_FILE_BYTES: Final = 4 * MIB
"""The size of a WAL file. The slot advances by whole files, so an idle writer leaves it alone."""

_BACKLOG_BYTES: Final = 4 * _FILE_BYTES
"""Removing this much old WAL is worth a checkpoint."""

_NAME, _DATABASE = slice(16, 16 + len(READER_SLOT)), slice(80, 84)
"""Fields in a slot's file `state` (slot.h). Only a logical slot has a database."""

_INTERRUPTED: Final = "57"
"""The class of errors that only say that a statement or its session was terminated."""

_NO_SLOT: Final = "fewer than two replication slots are free. Raise max_replication_slots"
_TAKEN: Final = (
    f"a client has taken the replication slot {READER_SLOT}. Give that client a slot with another name"
)
_LOST: Final = (
    f"PostgreSQL has invalidated the replication slot {READER_SLOT}."
    " Raise max_slot_wal_keep_size, or idle_replication_slot_timeout if that is set"
)


class ReaderSlot:
    """The slot in one run of a writer, also that of a secondary region."""

    def __init__(self, server: Postmaster, monitor: Monitor) -> None:
        self.needed: Sequence[int] | None = None
        """See `engine.KeepsLogForReaders`. None on a reader."""
        self._server = server
        self._monitor = monitor
        self._problem = ""
        self._warned: set[str] = set()
        self._had_readers = self._has_changed = self._has_backlog = False
        self._position = 0
        self._checkpoint: asyncio.Task[None] | None = None
        server.on_exit.callback(self._close)

    @property
    def is_settled(self) -> bool:
        """False if even an idle server needs another `update`."""
        return self._had_readers == bool(self.needed) and not (self._has_changed or self._has_backlog)

    async def before_start(self) -> None:
        """Delete the slot if PostgreSQL would refuse to start with it, or if it may be why the last start has failed."""
        server, data = self._server, self._server.data
        state = await data.read(f"pg_replslot/{READER_SLOT}/state")
        has_failed = server.sandbox.failed_start.exists()
        if not (state or has_failed) or (state[_NAME] == READER_SLOT.encode() and any(state[_DATABASE])):
            return
        sources = (server.parameters.at_start, await data.altered(), server.settings)
        limit = effective("max_replication_slots", *sources) or DEFAULTS["max_replication_slots"]
        slots = (await output_of("ls", data.path / "pg_replslot") or "").split()
        fits = limit.isdecimal() and len(slots) <= int(limit)
        is_minimal = effective("wal_level", *sources).lower() == "minimal"
        if READER_SLOT in slots and (has_failed or is_minimal or not fits):
            await self.delete()

    async def delete(self) -> None:
        """Delete the slot while no server runs. PostgreSQL ignores a half-deleted slot only under this suffix."""
        slot = f"pg_replslot/{READER_SLOT}"
        await self._server.data.run(
            f"if [ -d {slot} ]; then rm -rf {slot}.tmp && mv {slot} {slot}.tmp && rm -r {slot}.tmp; fi"
        )

    async def update(self, activity: Activity) -> Activity:
        """Call this after each query of the monitor. Return the activity with what it should say about slots."""
        if self.needed is None:
            return activity
        self._had_readers, self._has_changed, slots = bool(self.needed), False, self._monitor.slots
        needed = () if activity.refuses_readers else self.needed
        # A new slot starts at the latest checkpoint, whose position may not be durable yet.
        is_pending = slots.state is SlotState.VALID and slots.kept_from > activity.position
        try:
            self._report(await self._reconcile(needed, activity.position))
        except psycopg.Error as error:
            if error.sqlstate and not error.sqlstate.startswith(_INTERRUPTED):
                self._report(f"PostgreSQL refuses to change {READER_SLOT}: {error.diag.message_primary}")
            else:
                is_pending = True
        redo = activity.position - activity.redo_bytes
        kept_bytes = max(0, redo - slots.kept_from) if slots.state is SlotState.VALID else 0
        if kept_bytes > _BACKLOG_BYTES:
            self._has_backlog = True
        elif self._has_backlog and activity.position == self._position:
            # Only a checkpoint removes WAL, and an idle server writes none by itself.
            self._close()
            self._has_backlog, self._checkpoint = False, asyncio.create_task(self._server.checkpoint())
        self._position = activity.position
        return activity._replace(
            reader_log_bytes=kept_bytes,
            reader_log_is_pending=is_pending or (self._has_changed and not self._problem),
            reader_log_problem=self._problem,
            has_spare_slot=slots.has_spare,
        )

    def _report(self, problem: str) -> None:
        """Show the problem in `status` while it lasts, and add an event for each kind once."""
        self._problem = problem
        if (kind := problem.partition(":")[0]) and kind not in self._warned:
            self._warned.add(kind)
            self._server.env.progress.warn(f"it keeps no WAL for readers that fall behind, because {problem}")

    async def _reconcile(self, needed: Sequence[int], position: int) -> str:
        """Create, advance or drop the slot. Return why it does not keep what is needed."""
        state, kept_from, free, expires = self._monitor.slots
        if state is SlotState.TAKEN:
            return _TAKEN if needed else ""
        if state is SlotState.VALID and needed and free:
            target = max(min(position, *needed), position - KEPT_BYTES_MAX)
            if expires or target // _FILE_BYTES > kept_from // _FILE_BYTES:  # each call counts as a use
                await self._call("pg_replication_slot_advance(%s, %s)", lsn_text(max(target, kept_from)))
            return _LOST if self._problem == _LOST and min(needed) < kept_from else ""
        if state is not SlotState.MISSING:
            await self._call("pg_drop_replication_slot(%s)")
            free, self._has_changed = free + 1, True
        if not needed:
            return ""
        if free < 2:  # the last one is left to users
            return _NO_SLOT
        await self._call("pg_create_physical_replication_slot(%s, true)")
        self._has_changed = True
        return _LOST if state is SlotState.LOST else ""

    async def _call(self, function: str, *values: str) -> None:
        """Use the monitor's session, which stays available when clients have taken all connections."""
        await self._monitor.query(f"SELECT {MUST_LEAVE}, {function}", (READER_SLOT, *values))
        self._monitor.load_queries += 1

    def _close(self) -> None:
        if self._checkpoint is not None:
            self._checkpoint.cancel()
