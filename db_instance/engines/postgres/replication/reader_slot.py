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
from db_instance.engines.postgres.configuration.settings import READER_SLOT, effective
from db_instance.engines.postgres.files.wal_files import lsn_text
from db_instance.engines.postgres.monitoring.monitor import MUST_LEAVE, Monitor
from db_instance.engines.postgres.postmaster import Postmaster
from runtime.loops import ErrorLog
from volume.limits import GIB, MIB

KEPT_BYTES_MAX: Final = 4 * GIB
"""The most WAL that is kept for readers. A reader that is further behind restarts on a new read snapshot."""

_FILE_BYTES: Final = 4 * MIB
"""The size of a WAL file. The slot advances by whole files, so an idle writer leaves it alone."""

_BACKLOG_BYTES: Final = 4 * _FILE_BYTES
"""Removing this much old WAL is worth a checkpoint."""


class ReaderSlot:
    """The slot in one run of a writer, also that of a secondary region."""

    def __init__(self, server: Postmaster, monitor: Monitor) -> None:
        self.needed: Sequence[int] | None = None
        """See `engine.KeepsLogForReaders`. None on a reader."""
        self._server = server
        self._monitor = monitor
        self._errors = ErrorLog("instance.warning", psycopg.Error)
        self._has_warned = self._has_backlog = False
        self._position = 0
        self._checkpoint: asyncio.Task[None] | None = None
        server.on_exit.callback(self._close)

    @property
    def is_settled(self) -> bool:
        """False if even an idle server needs another `update`."""
        has_slot = self._monitor.slots.kept_from is not None
        is_wanted = bool(self.needed) if has_slot else any(self.needed or ()) and self._monitor.slots.free > 1
        return has_slot == is_wanted and not self._has_backlog

    async def before_start(self) -> None:
        """Delete the slot if PostgreSQL would refuse to start with it."""
        server, data = self._server, self._server.data
        if not await data.read(f"pg_replslot/{READER_SLOT}/state"):
            return
        sources = (server.parameters.at_start, await data.altered(), server.settings)
        fits = effective("wal_level", *sources).lower() != "minimal"
        if fits and (limit := effective("max_replication_slots", *sources)):
            slots = (await output_of("ls", data.path / "pg_replslot") or "").split()
            fits = limit.isdecimal() and len(slots) < int(limit)
        if not fits:
            await self.delete()

    async def delete(self) -> None:
        """Delete the slot while no server runs. PostgreSQL ignores a half-deleted slot only under this suffix."""
        slot = f"pg_replslot/{READER_SLOT}"
        await self._server.data.run(
            f"if [ -d {slot} ]; then rm -rf {slot}.tmp && mv {slot} {slot}.tmp && rm -r {slot}.tmp; fi"
        )

    async def update(self, activity: Activity) -> int:
        """Call this after each query of the monitor. Return how much WAL before the last checkpoint the slot keeps."""
        if self.needed is None:
            return 0
        with self._errors:
            await self._reconcile(self.needed, activity.position)
        redo = activity.position - activity.redo_bytes
        kept_bytes = max(0, redo - (self._monitor.slots.kept_from or redo))
        if kept_bytes > _BACKLOG_BYTES:
            self._has_backlog = True
        elif self._has_backlog and activity.position == self._position:
            # Only a checkpoint removes WAL, and an idle server writes none by itself.
            self._close()
            self._has_backlog, self._checkpoint = False, asyncio.create_task(self._server.checkpoint())
        self._position = activity.position
        return kept_bytes

    async def _reconcile(self, needed: Sequence[int], position: int) -> None:
        kept_from, free = self._monitor.slots
        if kept_from is None:
            if any(needed):
                await self._create(free)
        elif not (needed and kept_from and free):
            await self._call("pg_drop_replication_slot(%s)")
        else:
            target = max(min(position, *needed), position - KEPT_BYTES_MAX)
            if target // _FILE_BYTES > kept_from // _FILE_BYTES:
                await self._call("pg_replication_slot_advance(%s, %s)", lsn_text(target))

    async def _create(self, free: int) -> None:
        if free > 1:  # the last one is left to users
            await self._call("pg_create_physical_replication_slot(%s, true)")
        elif not self._has_warned:
            self._has_warned = True
            self._server.env.progress.warn(
                "it keeps no WAL for readers that fall behind, because fewer than two replication slots are free."
                " Raise max_replication_slots"
            )

    async def _call(self, function: str, *values: str) -> None:
        """Use the monitor's session, which stays available when clients have taken all connections."""
        await self._monitor.query(f"SELECT {MUST_LEAVE}, {function}", (READER_SLOT, *values))
        self._monitor.load_queries += 1

    def _close(self) -> None:
        if self._checkpoint is not None:
            self._checkpoint.cancel()
