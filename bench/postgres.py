"""PostgreSQL with six streaming standbys; a commit waits until four of them have synced it.

PostgreSQL refuses to run as root, so root starts it as the user `nobody`, who must be allowed to enter the project's
folder.
"""

import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

import psycopg

from bench.commands import run, start
from bench.errors import BenchFailed
from bench.side import HOST, PROGRAMS, dsn_of

STANDBYS: Final = tuple(f"s{number}" for number in range(1, 7))
WRITE_QUORUM: Final = 4
USER: Final = "postgres"
READY_S_MAX: Final = 60.0
LOOK_EVERY_S: Final = 0.1

INITDB: Final = (
    *("--username", USER, "--encoding=UTF8", "--locale=C", "--lc-ctype=C.UTF-8"),
    *("--locale-provider=icu", "--icu-locale=und"),
    *("--auth=trust", "--data-checksums", "--no-sync", "--no-instructions"),
)
"""As an instance of Sixfold makes its database."""


class PostgresSide:
    name = "PostgreSQL"

    def __init__(
        self, folder: Path, port: int, shared_buffers: str, standbys: tuple[str, ...] = STANDBYS
    ) -> None:
        self.dsn = dsn_of(port, USER, "postgres")
        self._folder = folder
        self._port = port
        self._shared_buffers = shared_buffers
        self._standbys = standbys
        self._user = "nobody" if os.geteuid() == 0 else None
        self._servers: list[subprocess.Popen[str]] = []

    def pids(self) -> list[int]:
        return [server.pid for server in self._servers]

    def log_bytes(self) -> float:
        with psycopg.connect(self.dsn) as connection:
            (found,) = connection.execute("SELECT pg_current_wal_lsn() - '0/0'").fetchone() or (0,)
            return float(found)

    def make(self) -> None:
        """Create the primary's data, and the standbys' as copies of it."""
        if self._user is not None:
            shutil.chown(self._folder, self._user)
        self._run(PROGRAMS / "initdb", "-D", "primary", *INITDB)
        for name in self._standbys:
            self._run("cp", "-r", "--preserve=mode", "primary", name)
            self._run("touch", f"{name}/standby.signal")

    def _run(self, *words: str | Path) -> None:
        run(words, cwd=self._folder, user=self._user)

    @contextmanager
    def running(self) -> Iterator[None]:
        """All servers, until the block is left."""
        with ExitStack() as stack:
            names = f"ANY {WRITE_QUORUM} ({', '.join(self._standbys)})" if self._standbys else ""
            quorum = f"synchronous_standby_names={names}"
            stack.enter_context(self._server("primary", self._port, quorum))
            for port, name in enumerate(self._standbys, self._port + 1):
                primary = f"host={HOST} port={self._port} user={USER} application_name={name}"
                stack.enter_context(self._server(name, port, f"primary_conninfo={primary}"))
            self._wait_for_standbys()
            yield

    @contextmanager
    def _server(self, name: str, port: int, setting: str) -> Iterator[None]:
        words: list[str | Path] = [
            PROGRAMS / "postgres",
            "-D",
            name,
            "-c",
            setting,
            "-c",
            f"port={port}",
        ]
        words += ["-c", f"listen_addresses={HOST}", "-c", "unix_socket_directories="]
        words += ["-c", f"shared_buffers={self._shared_buffers}", "-c", "max_connections=500"]
        with (self._folder / f"{name}.log").open("w") as log:
            server = start(words, cwd=self._folder, user=self._user, output=log)
        self._servers.append(server)
        try:
            yield
        finally:
            server.send_signal(signal.SIGQUIT)  # at once: nobody needs the data any more
            server.wait()

    def _wait_for_standbys(self) -> None:
        """Wait until all of them stream. With fewer of them the primary would have less work."""
        counting = (
            "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'quorum'"
        )
        give_up_at = time.monotonic() + READY_S_MAX
        while time.monotonic() < give_up_at:
            try:
                with psycopg.connect(self.dsn) as connection:
                    if connection.execute(counting).fetchone() == (len(self._standbys),):
                        return
            except psycopg.OperationalError:
                pass  # the primary is still starting
            time.sleep(LOOK_EVERY_S)
        raise BenchFailed("PostgreSQL and its standbys did not start")


@contextmanager
def postgres_side(
    folder: Path, port: int, shared_buffers: str, standbys: tuple[str, ...] = STANDBYS
) -> Iterator[PostgresSide]:
    """A new primary and its standbys in `folder`, on `port` and those after it."""
    folder.mkdir()
    side = PostgresSide(folder, port, shared_buffers, standbys)
    side.make()
    with side.running():
        yield side
