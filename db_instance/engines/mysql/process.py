"""One run of `mysqld`: its command line, the FIFO that holds clients back, and its exit."""

import asyncio
import errno
import os
import secrets
import shlex
import signal
from collections.abc import Awaitable, Coroutine, Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

from cluster.settings.mysql_sessions import OF_CHANNELS, OF_ROOT, own_session
from cluster.settings.mysql_settings import FILES, FIXED, without_ignored
from db_instance.engines.engine import EngineEnvironment, EngineError, EngineExit, buffer_mib
from db_instance.engines.identity import AUTHORITY
from db_instance.engines.listening import ip_addresses_of, until_free
from db_instance.engines.mysql.configuration.settings import (
    INIT_FIFO,
    PATHS,
    READER,
    SOCKET,
    arguments_of,
    options,
    with_defaults,
)
from db_instance.engines.mysql.files.data import repair_script
from db_instance.engines.mysql.query_logs import QueryLogs
from db_instance.engines.mysql.sandbox import MysqlSandbox
from db_instance.engines.mysql.sessions import TOO_MANY_CONNECTIONS, SqlError, root_session
from db_instance.engines.paths import DATA, LOCAL
from db_instance.engines.private_arguments import with_placeholders
from db_instance.engines.process import EngineProcess
from runtime.clock import Clock
from runtime.system.cgroups import usable_cpus

_CERTIFICATE: Final = {
    "ssl_ca": AUTHORITY,
    "ssl_cert": f"{LOCAL}/server.crt",
    "ssl_key": f"{LOCAL}/server.key",
}
_SPARE_REDO_FILES: Final = f"{DATA}/#innodb_redo/#ib_redo*_tmp"
"""InnoDB would delete these 30 or so files itself before its recovery, and wait for storage after each one."""
_POLL_S: Final = 0.01
_STEP_STALL_S: Final = 5.0
_REFUSED_S: Final = 10.0
"""How long MySQL may refuse its instance's first connection."""


def of_machine(env: EngineEnvironment) -> dict[str, str]:
    """Return the defaults that depend on the machine's memory and CPUs."""
    return {
        "innodb_buffer_pool_size": f"{buffer_mib(env.memory_bytes)}M",
        "replica_parallel_workers": str(_applier_workers()),
    }


def of_reader() -> dict[str, str]:
    """Return those of these defaults that differ on a reader.

    A coordinator spins while its only worker is busy, so a single thread applies at about half the cost. Versions
    that always have a coordinator read 0 as 1.
    """
    return {"replica_parallel_workers": "0"} if _applier_workers() == 1 else {}


def _applier_workers() -> int:
    return min(max(usable_cpus() // 2, 1), 4)


class Mysqld:
    """Starts and stops one `mysqld` process, and decides when it admits clients."""

    def __init__(self, env: EngineEnvironment, sandbox: MysqlSandbox, clock: Clock) -> None:
        self.ended: Final[asyncio.Future[EngineExit]] = asyncio.get_running_loop().create_future()
        self.session: Final = root_session(sandbox.folder)
        self.is_open = False
        """True once the server's init file, the FIFO, was closed, so that it can admit clients."""
        self.of_role: Mapping[str, str] = {}
        self._env = env
        self._sandbox = sandbox
        self._clock = clock
        self._init_fifo = sandbox.folder.path / INIT_FIFO
        self._process: EngineProcess | None = None
        self._query_logs = QueryLogs()
        self.ended.add_done_callback(lambda _: self._query_logs.close())

    async def start(
        self, chosen: Mapping[str, str], fixed: Mapping[str, str], *, listens: bool = True
    ) -> None:
        """Start the server, which recovers and then waits for `open`. `chosen` are the user's settings, and `fixed`
        the role's."""
        env, folder = self._env, self._sandbox.folder
        self.of_role = fixed
        if listens:
            await until_free(ip_addresses_of(env.addresses), env.port)
        self._init_fifo.unlink(missing_ok=True)
        os.mkfifo(self._init_fifo, 0o600)
        os.chown(self._init_fifo, *env.owner)
        identity = None if "ssl_cert" in chosen else env.identity
        if identity is not None:
            identity.write(folder.write)
        settings = {
            "plugin_load": "",  # first, because it drops the plugins that an earlier `plugin_load_add` has named
            **of_machine(env),
            **(_CERTIFICATE if identity else {}),
            **{
                name: folder.copy(name, value) if name in FILES else value
                for name, value in with_defaults(without_ignored(chosen)).items()
            },
            **self._sandbox.binaries.settings,
            **FIXED,
            **OF_CHANNELS,
            **PATHS,
            "bind_address": ",".join(ip_addresses_of(env.addresses)),
            "report_host": env.addresses[0],
            "port": str(env.port),
            "skip_networking": "OFF" if listens else "ON",
            # A server skips transactions that carry its own id. After a backtrack it may need its own again.
            "server_id": str(1 + secrets.randbelow(2**32 - 1)),
            **fixed,
        }
        words, variables = with_placeholders(["mysqld", *options(settings)], arguments_of(chosen))
        # The lock file names a process of another PID namespace, whose id may be in use in this one.
        script = (
            f"rm -rf {LOCAL}/tmp/* {LOCAL}/run/*.lock {_SPARE_REDO_FILES} && {repair_script(DATA)}"
            f" && exec {shlex.join(words)}"
        )
        if fixed is READER:
            script = f"export DISCARDS_FILES=1 && {script}"  # see native/preload/engine_waits.c
        mounts = self._query_logs.open(folder.path, env.owner)
        if env.scratch:
            mounts[f"{LOCAL}/tmp"] = env.scratch
        self._process = await self._sandbox.launch_server(script, variables, mounts, env, folder, SOCKET)
        self.run_in_background(self._query_logs.run())
        if identity is not None:
            self.run_in_background(identity.keep_written(folder.write, self._reload_certificate))
        self._process.ended.add_done_callback(self._on_ended)
        self._process.watchdog_ended.add_done_callback(self._on_watchdog_ended)

    async def _reload_certificate(self) -> None:
        while True:
            with suppress(SqlError):  # the server is still starting
                if self.is_open:
                    await self.session.query("ALTER INSTANCE RELOAD TLS")
                    return
            await self._clock.sleep(1.0)

    def run_in_background(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a background task until the server has exited."""
        task = asyncio.create_task(work)
        self.ended.add_done_callback(lambda _: task.cancel())

    async def open(self, statements: Iterable[str]) -> None:
        """Make the server run these statements with all privileges, and then admit clients.

        This returns when the server has recovered or exited.
        """
        with self._env.progress.waiting_for("MySQL to start and recover its data"):
            await self._write_init_file(statements)

    async def _write_init_file(self, statements: Iterable[str]) -> None:
        while not self.ended.done():
            try:
                fifo = os.open(self._init_fifo, os.O_WRONLY | os.O_NONBLOCK)
            except OSError as error:
                if error.errno != errno.ENXIO:  # the server has not opened the FIFO yet
                    raise
                await self._clock.sleep(_POLL_S)
                continue
            with open(fifo, "w") as pipe:  # noqa: ASYNC230 (a few lines fit into a pipe)
                pipe.write("".join(f"{each};\n" for each in (own_session(OF_ROOT), *statements)))
            self.is_open = True
            self._query_logs.unlink()
            return

    async def until_answers(self) -> None:
        """Wait until the server answers a query. Raises EngineError if it exits first, or refuses the instance's login."""
        deadline_s = self._clock.monotonic() + _REFUSED_S
        while not self.ended.done():
            try:
                await self.session.query("DO 1")
                return
            except SqlError as error:
                if error.number == TOO_MANY_CONNECTIONS:
                    return
                now_s = self._clock.monotonic()
                # Without a lease the server is killed, but its threads may need the mount's answer before they can
                # exit.
                if self._env.lease.until_s < now_s:
                    raise self._sandbox.start_error(self._sandbox.describe_exit(-signal.SIGKILL)) from error
                if now_s > deadline_s:
                    raise EngineError(f"MySQL refuses its own instance: {error}") from error
            await self._clock.sleep(_POLL_S)
        raise self._sandbox.start_error(self.ended.result())

    async def prepare_stop(self, waits_for: str, step: Awaitable[None]) -> bool:
        """Run a step that precedes the shutdown. Return False if it has failed or stalled."""
        progress = self._env.progress
        with suppress(EngineError), progress.waiting_for(waits_for):
            if await progress.finishes(step, _STEP_STALL_S):
                return True
            progress.warn(f"the shutdown stopped waiting for {waits_for} after {_STEP_STALL_S:.0f} s")
        return False

    async def stop(self, within_s: float) -> None:
        """Shut the server down cleanly. Kill it if it makes no progress within this time."""
        if self._process is not None and self.is_open:
            self.session.close()
            self._process.signal(signal.SIGTERM)
            with self._env.progress.waiting_for(
                "MySQL to roll back open transactions and write its dirty pages"
            ):
                await self._env.progress.finishes(asyncio.shield(self.ended), within_s)
        self.kill()

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill_and_disconnect()  # its threads share all sockets
        elif not self.ended.done():
            self.ended.set_result(EngineExit(0, "it was not started"))

    def _on_watchdog_ended(self, watchdog: asyncio.Future[int]) -> None:
        """Abort the mount if the watchdog was killed.

        The server's threads share all sockets, so no client would notice the exit while one of them waits for
        storage.
        """
        if not watchdog.cancelled() and watchdog.result() == -signal.SIGKILL:
            self._env.abort_mount()

    def _on_ended(self, process: asyncio.Future[int]) -> None:
        self.session.close()
        if not process.cancelled():  # else the event loop is shutting down
            self.ended.set_result(self._sandbox.describe_exit(process.result()))
