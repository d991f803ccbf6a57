"""Keeps replication clients and the archiver from holding up PostgreSQL's fast shutdown.

The shutdown waits, in this order, for:

1. the backends to exit;
2. each logical WAL sender, until its client has confirmed all WAL, and each physical one whose socket is full;
3. the shutdown checkpoint;
4. each physical WAL sender, until its client has confirmed that checkpoint, and the archiver.

The server accepts no connection meanwhile, so its processes are recognised by their titles. A WAL sender or an archiver
that exits with FATAL leaves the shutdown clean.
"""

import asyncio
import os
import re
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import psycopg

from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.replication.shipping import is_of_region
from db_instance.engines.postgres.replication.wal_receiver import child_of
from db_instance.engines.postgres.sessions import Sessions
from db_instance.engines.progress import EngineProgress
from runtime.clock import Clock
from runtime.system.processor_time import children_of

_POLL_S: Final = 0.2
_QUERY_S: Final = 2.0

_LOGICAL_S: Final = 0.5
"""How long a logical replication client has from the start of the shutdown. Many confirm only after their sink has."""

_BLOCKED_S: Final = 3.0
"""How long a physical replication client or the archiver may be all that the shutdown waits for."""

_REGION_S: Final = 10.0
"""The same for a secondary region, because a switchover to it needs the last WAL record."""

_SENDERS: Final = """
SELECT pid, coalesce(slot_name::text, nullif(application_name, ''), host(client_addr), 'local'), datid IS NOT NULL
FROM pg_stat_activity LEFT JOIN pg_replication_slots ON active_pid = pid WHERE backend_type = 'walsender'
"""

_TITLE: Final = re.compile(r"postgres: (?:.*?: )??(walsender|archiver|checkpointer|io worker)(?: |\0|$)")
"""The optional part is the setting `cluster_name`."""

_STATE: Final = slice(16, 20)
_SHUT_DOWN: Final = (1, 2)
"""The field `state` of pg_control, and its values DB_SHUTDOWNED and DB_SHUTDOWNED_IN_RECOVERY."""


class _Client(NamedTuple):
    """The client of a WAL sender."""

    name: str = "unknown"
    is_logical: bool = False


class FastShutdown:
    """Watches one shutdown. `postmaster` is the server's process id, or 0 if the server never became ready."""

    def __init__(self, postmaster: int, data: DataDirectory, progress: EngineProgress, clock: Clock) -> None:
        self.waits_for = "PostgreSQL to exit"
        self._postmaster = postmaster
        self._data = data
        self._progress = progress
        self._clock = clock
        self._clients: dict[int, _Client] = {}
        self._terminated: set[int] = set()

    async def identify_clients(self, sessions: Sessions) -> None:
        """Call this before the shutdown begins. If the server does not answer in time, all clients count as physical."""
        if "walsender" in (await asyncio.to_thread(self._processes)).values():
            asking = asyncio.create_task(self._ask_for_clients(sessions))
            try:
                await asyncio.wait([asking], timeout=_QUERY_S)
            finally:
                asking.cancel()  # not awaited: psycopg waits for the server to confirm a cancellation

    async def _ask_for_clients(self, sessions: Sessions) -> None:
        with suppress(psycopg.Error):
            async with await sessions.connect() as session:
                for pid, name, is_logical in await (await session.execute(_SENDERS)).fetchall():
                    with suppress(OSError):  # it has just exited
                        self._clients[child_of(self._postmaster, pid)] = _Client(name, is_logical)

    async def run(self) -> None:
        """Terminate the processes that hold up the shutdown, until cancelled."""
        began_s = working_s = self._clock.monotonic()
        has_advanced = self._progress.new_check()
        while self._postmaster:
            await self._clock.sleep(_POLL_S)
            kinds = await asyncio.to_thread(self._processes)
            control = await self._data.read("global/pg_control")
            has_checkpoint = int.from_bytes(control[_STATE], sys.byteorder) in _SHUT_DOWN
            now_s = self._clock.monotonic()
            if not has_checkpoint and (has_advanced() or "backend" in kinds.values()):
                working_s = now_s
            self.waits_for = _describe_wait(set(kinds.values()), has_checkpoint=has_checkpoint)
            self._disconnect_clients(kinds, now_s - began_s, now_s - working_s)
            if has_checkpoint and now_s - working_s > _BLOCKED_S:
                self._stop_archiver(kinds)

    def _disconnect_clients(self, kinds: dict[int, str], elapsed_s: float, blocked_s: float) -> None:
        names = []
        for pid in (pid for pid, kind in kinds.items() if kind == "walsender"):
            name, is_logical = self._clients.get(pid, _Client())
            limit_s = _REGION_S if is_of_region(name) else _BLOCKED_S
            is_due = elapsed_s > _LOGICAL_S if is_logical else blocked_s > limit_s
            if (is_due or pid in self._terminated) and self._terminate(pid):
                names.append(repr(name))
        if names:
            self._progress.warn(
                f"the shutdown disconnected replication clients that had not confirmed all WAL: {', '.join(names)}."
                " Their replication slots keep the rest"
            )

    def _stop_archiver(self, kinds: dict[int, str]) -> None:
        for pid in (pid for pid, kind in kinds.items() if kind == "archiver"):
            if self._terminate(pid):
                self._progress.warn(
                    "the shutdown stopped the archiver before it had archived all WAL. The next writer archives the rest"
                )
            for command in children_of(str(pid)):  # the archiver itself only stops between two files
                with suppress(OSError):
                    os.kill(int(command), signal.SIGKILL)

    def _terminate(self, pid: int) -> bool:
        """Send SIGTERM, and return True the first time. With a full socket, a WAL sender needs a second signal, because
        it blocks while it reports the first one to its client."""
        try:
            os.kill(pid, signal.SIGTERM)
        except OSError:
            return False
        is_first = pid not in self._terminated
        self._terminated.add(pid)
        return is_first

    def _processes(self) -> dict[int, str]:
        """Return the kind of each child of the postmaster. This may block while a child waits for the mount."""
        kinds = {}
        for pid in children_of(str(self._postmaster)):
            with suppress(OSError):
                title = Path(f"/proc/{pid}/cmdline").read_text(errors="replace")
                if title.startswith("postgres: "):  # otherwise it only refuses a new client, or has exited
                    kinds[int(pid)] = found[1] if (found := _TITLE.match(title)) else "backend"
        return kinds


def _describe_wait(kinds: set[str], *, has_checkpoint: bool) -> str:
    if not has_checkpoint:
        return "PostgreSQL's sessions to exit" if "backend" in kinds else "PostgreSQL's shutdown checkpoint"
    if "walsender" in kinds:
        return "replication clients to confirm the last WAL"
    return "PostgreSQL's archiver" if "archiver" in kinds else "PostgreSQL to exit"
