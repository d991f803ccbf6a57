"""Starts, signals and stops PostgreSQL's processes, whatever the server's role.

They run below a watchdog (watchdog.py), which kills all of them before the instance's lease expires.
"""

import asyncio
import os
import shlex
import signal
from collections.abc import Coroutine, Mapping
from contextlib import AsyncExitStack, ExitStack, closing
from pathlib import Path
from typing import Any, Final

import psycopg

from db_instance.engines.engine import (
    EngineEnvironment,
    EngineExit,
)
from db_instance.engines.listening import ip_addresses_of, until_free
from db_instance.engines.paths import DATA
from db_instance.engines.postgres.applying import PostgresParameters
from db_instance.engines.postgres.aws_s3 import pipes
from db_instance.engines.postgres.aws_s3.transfers import EXTENSION_FILES, SCRIPT, S3Transfers
from db_instance.engines.postgres.binaries import Binaries
from db_instance.engines.postgres.configuration.settings import WITHOUT_SCHEDULERS, alters_ssl
from db_instance.engines.postgres.fault_queries import FaultQueries
from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.monitoring.monitor import Monitor
from db_instance.engines.postgres.replication.shipping import WalShipping
from db_instance.engines.postgres.sandbox import PostgresSandbox
from db_instance.engines.postgres.sessions import Sessions, has_rows
from db_instance.engines.postgres.shutdown import FastShutdown
from db_instance.engines.postgres.startup.recovery_files import RecoveryFiles
from db_instance.engines.postgres.startup.sequences import SEQUENCES
from db_instance.engines.postgres.startup.two_phase import delete_unfinished_state_files
from db_instance.engines.postgres.startup.unlogged_tables import HIDDEN_FORKS
from db_instance.engines.process import EngineProcess
from runtime.clock import Clock
from runtime.loops import start_task

ICU: Final = "icu"
"""A marker file with the ICU version that the last writer has used for collation."""

_POLL_S: Final = 0.02
_STATUS_S: Final = 0.005
"""How often the status of a starting server is polled. Clients are waiting meanwhile, and the file is in memory."""
_ASK_AGAIN_S: Final = 0.5

_SESSIONS: Final = "FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"


class Postmaster:
    """The processes of one run of a server, with its files, settings and sessions."""

    def __init__(
        self, env: EngineEnvironment, binaries: Binaries, settings: Mapping[str, str], clock: Clock
    ) -> None:
        self.ended: Final[asyncio.Future[EngineExit]] = asyncio.get_running_loop().create_future()
        self.env = env
        self.binaries: Final = binaries
        self.settings = settings
        """Those of --set."""
        self.clock: Final = clock
        self.data: Final = DataDirectory(env.volume / "data", env.read)
        self.sandbox: Final = PostgresSandbox(
            binaries, env.volume, env.local, env.owner, env.lease, env.device
        )
        self.sandbox.folder.memory_bytes = env.memory_bytes
        self.sessions: Final = Sessions(self.sandbox.folder, self.data, env.port, binaries.major)
        self.parameters: Final = PostgresParameters(env, self.sandbox, self.sessions, settings, clock)
        self.ended.add_done_callback(lambda _: self.parameters.close())
        self.s3: Final = S3Transfers(env.key_file.parent if env.key_file else None, clock)
        self.fault_queries: Final = FaultQueries(env.inject_fault, self.kill) if env.inject_fault else None
        self.restrictions: Final = ExitStack()
        """Restrictions on a starting writer, which are lifted once it has prepared the database with SQL."""
        self.refuses_clients = False
        """True if one of those restrictions is a pg_hba.conf that admits only the instance."""
        self.on_exit: Final = ExitStack()
        """Closed when the server's processes have exited."""
        self.shipping: Final = WalShipping(self.data, self.sandbox, Monitor(self.sessions, clock))
        self.on_exit.callback(self.shipping.close)
        self.recovery_files: Final = RecoveryFiles(self.sandbox, self.data)
        self.pid = 0
        """The postmaster's process id, once it has accepted a connection."""
        self._process: EngineProcess | None = None
        self._control: tuple[bytes, dict[str, str]] | None = None

    def new_monitor(self) -> Monitor:
        """Return a monitor with a session of its own, which is closed when the server exits."""
        return self.on_exit.enter_context(closing(Monitor(self.sessions, self.clock)))

    def run_in_background(self, work: Coroutine[Any, Any, None]) -> None:
        """Run this in a task until the server exits."""
        self.on_exit.callback(asyncio.create_task(work).cancel)

    def signal(self, number: signal.Signals) -> None:
        assert self._process is not None
        self._process.signal(number)

    async def control(self) -> dict[str, str]:
        """Return the output of `pg_controldata`. A start asks several times, so it runs only if its file has changed."""
        content = await self.data.read("global/pg_control")
        if self._control is None or self._control[0] != content:
            self._control = content, await self.data.control_data(self.binaries)
        return self._control[1]

    async def has_new_icu(self) -> bool:
        return await self.data.read_marker(ICU) not in ("", self.binaries.icu)

    async def start(
        self, fixed: Mapping[str, str], *, as_primary: bool = False, stops_subscriptions: bool = False
    ) -> None:
        """Start the server. `fixed` are the settings of its role, which override all others."""
        env, folder = self.env, self.sandbox.folder
        await delete_unfinished_state_files(self.data, self.binaries)
        await self.recovery_files.before_start(await self.control(), as_primary=as_primary)
        await until_free(ip_addresses_of(env.addresses), env.port)
        if env.identity is not None:
            env.identity.write(folder.write)
        if alters_ssl(await self.data.altered()):
            folder.make_certificate()
        chosen = {"ssl": "on", **self.settings} if env.identity else self.settings
        fixed = {**fixed, **WITHOUT_SCHEDULERS} if env.isolation.is_on else fixed
        options = folder.write_settings(ip_addresses_of(env.addresses), env.port, chosen, fixed)
        self.refuses_clients = await self.has_new_icu() or bool(
            as_primary
            and (await self.data.read_marker(SEQUENCES) or await self.data.read_marker(HIDDEN_FORKS))
        )
        if self.refuses_clients:
            self.restrictions.enter_context(folder.clients_refused())
        server = shlex.join([self.binaries.program("postgres"), "-D", DATA, *options.words])
        folders = {
            f"{DATA}/base/pgsql_tmp": env.scratch or folder.temporary,
            **self.parameters.trusted_extensions(),
        }
        if stops_subscriptions:
            folders |= self._hold_back_subscriptions()
        self._process = await self.sandbox.launch_server(
            f"exec {server}",
            {**options.variables, "LOCAL_TEMPORARY_TABLES": "1"},  # see native/preload/temporary_tables.c
            folders,
            env,
            folder,
            f".s.PGSQL.{env.port}",
            self._own_extensions(),
        )
        self.shipping.server_runs = True
        self._process.ended.add_done_callback(self._on_ended)
        self._serve_s3()
        if self.fault_queries and self.parameters.aurora_defaults.are_on:
            self.on_exit.callback(self.fault_queries.serve(folder, env.owner).cancel)
        if env.identity is not None:
            self.run_in_background(env.identity.keep_written(folder.write, self.reload))

    def _own_extensions(self) -> tuple[str, str] | None:
        """Return the installation's directory of extensions, if its place is known, and Sixfold's."""
        found = self.binaries.control_files(["plpgsql"])
        return (str(found[0].parent), str(EXTENSION_FILES)) if found else None

    def _serve_s3(self) -> None:
        folder = self.sandbox.folder
        folder.write("aws_s3.sh", SCRIPT.read_bytes())
        listener = pipes.listen(folder.path / "run", self.env.owner)
        serving = asyncio.create_task(self.s3.serve(folder.path / "run", listener))
        serving.add_done_callback(lambda _: os.close(listener))
        self.on_exit.callback(serving.cancel)

    async def reload(self) -> None:
        """Make the server read its configuration again, once it has started."""
        while not self.ended.done() and await self.data.status() not in ("ready", "standby"):
            await self.clock.sleep(_ASK_AGAIN_S)
        if self._process is not None and not self.ended.done():
            self._process.signal(signal.SIGHUP)

    def _hold_back_subscriptions(self) -> dict[str, Path]:
        """Keep subscriptions from connecting until SQL has disabled them.

        Until then, the server sees an unreadable copy of the library that connects them to other servers.
        """
        library = self.binaries.library("libpqwalreceiver")
        copy = self.sandbox.folder.write(library.name, library.read_bytes())
        copy.chmod(0)
        self.restrictions.callback(copy.chmod, 0o500)
        return {str(library): copy}

    async def until(self, status: str) -> None:
        """Wait until the server reports this status, or has exited."""
        while not self.ended.done() and await self.data.status() != status:
            await self.clock.sleep(_STATUS_S)

    async def checkpoint(self) -> None:
        try:
            async with await self.sessions.connect() as connection:
                await connection.execute("CHECKPOINT")
        except psycopg.OperationalError:
            pass  # the server has exited

    async def stop(self, *, within_s: float) -> None:
        if self._process is not None and not self.ended.done():
            progress = self.env.progress
            shutdown = FastShutdown(self.pid, self.data, progress, self.clock)
            await shutdown.identify_clients(self.sessions)
            self._process.signal(signal.SIGINT)  # disconnects clients and writes a checkpoint
            async with AsyncExitStack() as stack:
                stack.enter_context(progress.waiting_for(lambda: shutdown.waits_for))
                start_task(stack, shutdown.run())
                await progress.finishes(asyncio.shield(self.ended), within_s)
        self.kill()

    async def disconnect_and_kill(self, *, within_s: float) -> None:
        try:
            async with asyncio.timeout(within_s), await self.sessions.connect() as connection:
                await connection.execute(f"SELECT pg_terminate_backend(pid) {_SESSIONS}")
                while await has_rows(connection, f"SELECT 1 {_SESSIONS} LIMIT 1"):
                    await self.clock.sleep(_POLL_S)
        except (psycopg.Error, TimeoutError):
            pass  # PostgreSQL has not started yet, or a session has not exited in time
        self.kill()

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
        elif not self.ended.done():
            self.ended.set_result(EngineExit(0, "it was not started"))

    def _on_ended(self, process: asyncio.Future[int]) -> None:
        self.on_exit.close()
        if not process.cancelled():  # else the event loop is shutting down
            self.ended.set_result(self.sandbox.describe_exit(process.result()))
