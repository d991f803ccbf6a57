"""PostgreSQL with streaming standbys; a commit waits until a quorum of them has synced it.

PostgreSQL refuses to run as root, so root starts it as the user `nobody`, who must be allowed to enter the
project's directory.
"""

import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Final

import psycopg

from bench.databases.peers import SINGLE_POSTGRES, Peer
from bench.databases.side import HOST, PROGRAMS, dsn_of, wal_replication
from bench.harness.commands import failure_line, run, start
from bench.harness.errors import BenchFailed
from bench.harness.lag import Replication
from bench.harness.processes import ProcessClass
from runtime.tls.certificates import self_signed

USER: Final = "postgres"
READY_S_MAX: Final = 60.0
POLL_EVERY_S: Final = 0.1

INITDB: Final = (
    "--username",
    USER,
    "--encoding=UTF8",
    "--locale=C",
    "--lc-ctype=C.UTF-8",
    "--locale-provider=icu",
    "--icu-locale=und",
    "--auth=trust",
    "--data-checksums",
    "--no-sync",
    "--no-instructions",
)
"""The options with which Sixfold creates its database."""


class PostgresSide:
    """A primary on `port`, and its standbys on the following ports."""

    def __init__(
        self,
        folder: Path,
        port: int,
        shared_buffers: str,
        peer: Peer = SINGLE_POSTGRES,
        *,
        tls: bool = False,
    ) -> None:
        self.name = peer.name
        self._tls = tls
        # The standbys may not read root's home, where libpq looks for a client certificate.
        self._sslmode = "sslmode=require sslcertmode=disable" if tls else "sslmode=disable"
        self.dsn = self._dsn_of(port)
        self._folder = folder
        self._port = port
        self._shared_buffers = shared_buffers
        self._standbys = [f"s{number + 1}" for number in range(peer.standbys)]
        self._quorum = peer.quorum
        self._user = "nobody" if os.geteuid() == 0 else None
        self._servers: list[subprocess.Popen[str]] = []

    def pids(self) -> list[int]:
        return [server.pid for server in self._servers]

    def _dsn_of(self, port: int) -> str:
        return f"{dsn_of(port, USER, 'postgres')} {self._sslmode}"

    def classes(self) -> dict[int, ProcessClass]:
        primary, *standbys = self.pids()
        return {primary: ProcessClass.WRITER_ENGINE} | dict.fromkeys(standbys, ProcessClass.STANDBYS)

    def commits(self) -> None:
        return None

    def backlog(self) -> None:
        return None

    def replication(self) -> AbstractContextManager[Replication | None]:
        return wal_replication(self.dsn, self._dsn_of(self._port + 1) if self._standbys else None)

    def log_bytes(self) -> float:
        with psycopg.connect(self.dsn) as connection:
            (found,) = connection.execute("SELECT pg_current_wal_lsn() - '0/0'").fetchone() or (0,)
            return float(found)

    def make(self) -> None:
        """Create the primary's data, and the standbys' as copies of it."""
        if self._user is not None:
            shutil.chown(self._folder, self._user)
        self._run(PROGRAMS / "initdb", "-D", "primary", *INITDB)
        if self._tls:
            for name, pem in zip(("server.key", "server.crt"), self_signed(), strict=True):
                (self._folder / name).write_text(pem)
                self._run("install", "--mode=600", name, "primary")
        for name in self._standbys:
            self._run("cp", "-r", "--preserve=mode", "primary", name)
            self._run("touch", f"{name}/standby.signal")

    def _run(self, *words: str | Path) -> None:
        run(words, cwd=self._folder, user=self._user)

    @contextmanager
    def running(self, settings: Sequence[str] = (), *, keeps_data: bool = False) -> Iterator[None]:
        """Run all servers until the block is left. With `keeps_data`, they then shut down cleanly."""
        names = f"ANY {self._quorum} ({', '.join(self._standbys)})" if self._standbys else ""
        try:
            self._start("primary", self._port, f"synchronous_standby_names={names}", *settings)
            self._wait_for_standbys(0)  # a standby that is refused waits 5 s for its next attempt
            for port, name in enumerate(self._standbys, self._port + 1):
                self._start(name, port, f"primary_conninfo={self.dsn} application_name={name}", *settings)
            self._wait_for_standbys(len(self._standbys))
            yield
        finally:
            self._stop(signal.SIGINT if keeps_data else signal.SIGQUIT)

    def _start(self, name: str, port: int, *settings: str) -> None:
        common = [f"port={port}", f"listen_addresses={HOST}", "unix_socket_directories=", f"ssl={self._tls}"]
        common += [f"shared_buffers={self._shared_buffers}", "max_connections=500"]
        options = [word for setting in (*common, *settings) for word in ("-c", setting)]
        with (self._folder / f"{name}.log").open("w") as log:
            words: list[str | Path] = [PROGRAMS / "postgres", "-D", name, *options]
            self._servers.append(start(words, cwd=self._folder, user=self._user, output=log))

    def _stop(self, number: signal.Signals) -> None:
        """Stop the servers, the primary first, so that the standbys receive its last checkpoint."""
        for servers in (self._servers[:1], self._servers[1:]):
            for server in servers:
                server.send_signal(number)
            for server in servers:
                server.wait()
        self._servers.clear()

    def check_standbys(self) -> None:
        """Raise BenchFailed unless all standbys stream. With fewer of them, the primary would have less work."""
        self._wait_for_standbys(len(self._standbys))

    def _wait_for_standbys(self, count: int) -> None:
        counting = (
            "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'quorum'"
        )
        deadline_s = time.monotonic() + READY_S_MAX
        while time.monotonic() < deadline_s and all(server.poll() is None for server in self._servers):
            try:
                with psycopg.connect(self.dsn) as connection:
                    if connection.execute(counting).fetchone() == (count,):
                        return
            except psycopg.OperationalError:
                pass  # the primary is still starting
            time.sleep(POLL_EVERY_S)
        logs = "".join(log.read_text() for log in sorted(self._folder.glob("*.log")))
        raise BenchFailed(f"PostgreSQL or one of its standbys does not run: {failure_line(logs)}")


@contextmanager
def postgres_side(folder: Path, port: int, shared_buffers: str) -> Iterator[PostgresSide]:
    """Create and run a server without standbys in `folder`."""
    folder.mkdir()
    side = PostgresSide(folder, port, shared_buffers)
    side.make()
    with side.running():
        yield side
