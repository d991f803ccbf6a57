"""PostgreSQL as a hot standby: a reader, or the writer of a secondary region."""

import asyncio
import signal
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import psycopg
from psycopg.conninfo import make_conninfo

from cluster.settings.postgres_sessions import OF_WAL_SENDER, as_options, known_to
from db_instance.engines.engine import (
    Activity,
    EngineError,
    NotYet,
    Upstream,
)
from db_instance.engines.identity import AUTHORITY
from db_instance.engines.paths import LOCAL, PRIMARY_AUTHORITY
from db_instance.engines.postgres.clients.driver_sessions import (
    SEARCH_S_MAX,
    has_searchers,
    until_all_have_asked,
)
from db_instance.engines.postgres.configuration.settings import READER, SECONDARY
from db_instance.engines.postgres.files import copies
from db_instance.engines.postgres.files.start import (
    like_writer,
    serves_readers,
    sizes_of_writer,
)
from db_instance.engines.postgres.monitoring.monitor import Monitor
from db_instance.engines.postgres.postmaster import ICU, Postmaster
from db_instance.engines.postgres.replication.batching import WalBatching
from db_instance.engines.postgres.replication.database_copies import unsafe_copy
from db_instance.engines.postgres.replication.shipping import DELETE_SLOTS_OF_USERS, slot_of
from db_instance.engines.postgres.startup.takeover import Takeover
from db_instance.engines.postgres.startup.timeline_switch import delete_unfinished_segments
from runtime.loops import ErrorLog, Signal
from runtime.network.addresses import host_and_port
from volume.limits import READER_STALL_S

_POLL_S: Final = 0.02

_TEMPORARY_SLOT: Final = "wal_receiver_create_temp_slot"
_WITHOUT_SLOT: Final = {"primary_slot_name": "", _TEMPORARY_SLOT: "off"}
"""A reader must not inherit these settings: with a slot that the writer cannot give it, it would receive nothing."""


class Standby:
    """Starts a server that replicates another one, and reports how it follows. `engine.Engine` describes the methods."""

    def __init__(self, server: Postmaster, takeover: Takeover, monitor: Monitor) -> None:
        self.upstream: Upstream | None = None
        """The server that this one replicates from; None unless it has started as a standby."""
        self._server = server
        self._data = server.data
        self._clock = server.clock
        self._takeover = takeover
        self._monitor = monitor
        self._reader_name = ""
        self._is_secondary = self._asks_for_slot = False
        self._reconnecting = asyncio.Lock()
        self._directories = 0
        self._directories_changed = Signal()
        self._batching: WalBatching | None = None
        """Set once a reader is ready."""
        self._sizes: Mapping[str, int] = {}
        """Its values of the settings that must not be smaller than the writer's."""

    async def start_reader(self, writer: Upstream, name: str) -> None:
        control = await self._server.control()
        if not serves_readers(control):
            raise NotYet("the writer has not written its first checkpoint after its promotion yet")
        await delete_unfinished_segments(self._data, control)
        if problem := await unsafe_copy(self._data, control):
            raise NotYet(f"waiting for the writer's next restartpoint, because {problem}")
        if await self._server.has_new_icu():
            raise NotYet(
                f"the writer collates with ICU {await self._data.read_marker(ICU)}: install the same version here"
            )
        if await self._takeover.was_copied():
            self._server.settings = copies.inherited(self._server.settings)
        self.upstream, self._server.sessions.hint, self._reader_name = writer, writer.login, name
        await self._data.prepare_reader({"primary_conninfo": self._to_writer(writer, name), **_WITHOUT_SLOT})
        self._sizes = sizes_of_writer(control)
        await self._server.start({**READER, **self._like_writer(control)})

    async def start_secondary(self, primary: Upstream, region: str) -> None:
        control = await self._server.control()
        await delete_unfinished_segments(self._data, control)
        if problem := await unsafe_copy(self._data, control):
            raise EngineError(
                f"{problem}: run `sixfold regions follow` with an empty --dir and the same address"
            )
        if await self._server.has_new_icu():
            raise EngineError(
                f"the primary collates with ICU {await self._data.read_marker(ICU)}: install the same version here"
            )
        if await self._takeover.was_copied():
            self._server.settings = copies.inherited(self._server.settings)
        self.upstream, self._server.sessions.hint, self._is_secondary = primary, primary.login, True
        self._sizes = sizes_of_writer(control)
        await self._takeover.note_secondary()
        await self._data.run(DELETE_SLOTS_OF_USERS)
        await self._data.prepare(standby=True)
        await self._server.env.make_durable()
        # The password must appear neither on the volume nor on the command line.
        escaped = self._server.env.password.replace("\\", "\\\\").replace(":", "\\:")
        self._server.sandbox.folder.write("passfile", f"*:*:*:*:{escaped}\n".encode())
        slot = slot_of(region)
        self._server.sandbox.folder.write(PRIMARY_AUTHORITY, primary.authority.encode())
        checks = (
            {"sslmode": "verify-ca", "sslrootcert": f"{LOCAL}/{PRIMARY_AUTHORITY}"}
            if primary.authority
            else {}
        )
        connection = self._connection(primary, slot, passfile=f"{LOCAL}/passfile", **checks)
        source = {"primary_conninfo": connection, "primary_slot_name": slot}
        await self._server.start({**SECONDARY, **self._like_writer(control), **source})

    def _to_writer(self, writer: Upstream, name: str) -> str:
        """Return a reader's `primary_conninfo`. It verifies the writer's certificate, unless the user has chosen
        another or none."""
        identity, chosen = self._server.env.identity, {each.lower() for each in self._server.settings}
        verifies = identity and identity.peers_have_one and not chosen & {"ssl_cert_file", "ssl"}
        checks = {"sslmode": "verify-ca", "sslrootcert": AUTHORITY} if verifies else {}
        return self._connection(writer, name, password=self._server.env.password or None, **checks)

    def _connection(self, writer: Upstream, name: str, **secret: str | None) -> str:
        """Return a standby's `primary_conninfo` for this writer, which has the same major version."""
        host, port = host_and_port(writer.address)
        options = as_options(known_to(self._server.sandbox.binaries.major, OF_WAL_SENDER))
        return make_conninfo(
            "",
            host=host,
            port=port,
            user=writer.login.user,
            application_name=name,
            options=options,
            connect_timeout=2,
            **secret,
        )

    def _like_writer(self, control: Mapping[str, str]) -> dict[str, str]:
        return like_writer(control, {**self._server.parameters.at_start, **self._server.settings})

    async def follow(self, writer: Upstream, name: str) -> None:
        assert self.upstream is not None
        before, self.upstream, self._server.sessions.hint = self.upstream, writer, writer.login
        if (writer.address, writer.login.user) != (before.address, before.login.user):
            await self._reconnect()

    async def _reconnect(self) -> None:
        async with self._reconnecting:
            assert self.upstream is not None
            await self._data.alter({"primary_conninfo": self._to_writer(self.upstream, self._reader_name)})
            self._server.signal(signal.SIGHUP)

    async def _choose_slot(self) -> None:
        """Stream through a temporary slot once the reader has a logical one, if the writer can spare it.

        Without a slot, the writer keeps the dead rows of all tables for that feedback, instead of only the catalogs'.
        """
        assert self.upstream is not None
        is_useful = self._monitor.sends_catalog_xmin and self.upstream.has_spare_slot
        if (wanted := is_useful or self._monitor.streams_through_slot) != self._asks_for_slot:
            await self._data.alter({_TEMPORARY_SLOT: "on" if wanted else "off"})
            self._server.signal(signal.SIGHUP)
            self._asks_for_slot = wanted

    async def announce_promotion(self) -> None:
        with suppress(psycopg.Error, TimeoutError):
            async with asyncio.timeout(SEARCH_S_MAX):
                if await has_searchers(self._monitor):
                    self._server.parameters.name_as_writer()
                    self._server.signal(signal.SIGHUP)
                    self._server.signal(signal.SIGTERM)  # sessions continue, and new ones are refused
                    await until_all_have_asked(self._monitor, self._clock)

    async def until_streaming(self) -> None:
        while (await self._monitor.of_reader(0)).silent_s < READER_STALL_S:
            if self._monitor.follows or self._is_secondary:
                return
            await self._clock.sleep(_POLL_S)
        raise NotYet(f"it gets no WAL from the writer: {self._server.sandbox.exit_reason()}")

    def on_ready(self, process: int) -> None:
        if self._is_secondary:
            self._server.run_in_background(self._write_restartpoints())
        else:
            self._batching = WalBatching(process, self._clock)
            self._server.on_exit.callback(self._batching.close)

    async def _write_restartpoints(self) -> None:
        """Write a restartpoint after each new database, which may be a copy of files (database_copies.py)."""
        errors = ErrorLog("checkpoint.failed", psycopg.Error)
        while True:
            await self._directories_changed.wait()
            with errors:
                await self._server.checkpoint()

    async def on_new_password(self) -> None:
        if not self._is_secondary:
            await self._reconnect()

    async def activity(self) -> Activity:
        assert self.upstream is not None
        activity = await self._monitor.of_reader(self.upstream.position)
        activity = activity._replace(copy_needs_checkpoint=self._is_secondary)  # see database_copies.py
        if self._directories != self._monitor.directories:
            self._directories = self._monitor.directories
            self._directories_changed.set()
        if self._batching is not None:
            self._batching.follow(self._monitor.receiver)
            await self._choose_slot()
        if self._monitor.paused:
            for setting, size in sizes_of_writer(await self._server.control()).items():
                if size > self._sizes[setting]:
                    return activity._replace(trouble=f"the writer has raised {setting} to {size}")
        if activity.silent_s > READER_STALL_S:
            return activity._replace(silence_reason=self._server.sandbox.last_error())
        return activity
