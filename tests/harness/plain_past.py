"""The history of a plain server, for `when`, `diff` and `undo` without a cluster.

A copy of the data directory stands for a commit of the volume, and a server on a copy of that for a temporary clone.
For a shared flush, the copy is made while commits wait for a replica that does not exist: they are in the log, and
the engine has not yet acted on them.
"""

import asyncio
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, nullcontext
from pathlib import Path
from typing import Final
from unittest.mock import patch
from urllib.parse import urlsplit

import typer
from typer.testing import CliRunner

from clients import reporting
from cluster.engine import EngineName, Login
from cluster.errors import CommandFailed
from db_instance.engines.mysql.files.data import MysqlData
from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.startup.wal_cut import cut_wal
from operations.history.bisection import Commit
from operations.history.engine import Server
from operations.history.past import Cut, Past, State, history_engine
from sixfold.cli.option_groups import with_option_groups
from sixfold.commands.history import verbs as commands
from sixfold.testing.drivers import DRIVERS, rows
from tests.harness.busy_histories import Ending, execute
from tests.harness.plain_servers import server_folder, serving
from tests.harness.waiting import wait_until

_SEGMENT_BYTES: Final = 1 << 20
_OPTIONS: Final = {
    EngineName.POSTGRES: (
        "--shared-buffers=16MB --max-connections=30 --max-prepared-transactions=10 --autovacuum=off"
        " --bgwriter-lru-maxpages=0 --checkpoint-timeout=1d --wal-recycle=off"
        " --recovery-init-sync-method=syncfs --full-page-writes=off"
    ),
    EngineName.MYSQL: (
        "--log-bin=binlog --gtid-mode=ON --enforce-gtid-consistency=ON --innodb-flush-log-at-trx-commit=2"
        " --innodb-doublewrite=OFF --innodb-use-native-aio=OFF --innodb-redo-log-capacity=16M"
        " --innodb-buffer-pool-size=32M --innodb-log-buffer-size=4M --innodb-log-writer-threads=OFF"
        " --innodb-buffer-pool-load-at-startup=OFF"
    ),
}
_HOLDING: Final = {
    EngineName.POSTGRES: "--synchronous-standby-names=nobody --synchronous-commit=local",
    EngineName.MYSQL: "--plugin-load=semisync_source.so --rpl-semi-sync-source-timeout=100000000",
}
_HELD: Final = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


class _NoSnapshots:
    """Takes the requests with which `undo` makes and deletes its snapshot."""

    def ask(self, *_: object) -> None: ...

    def change(self, *_: object) -> None: ...


class _Notices(reporting.Listener):
    """Collects what a command reports on standard error."""

    text = ""

    def line(self, channel: object, text: str) -> None:
        self.text += f"{text}\n"


class PlainPast(Past):
    """A running server, and the copies that `record` has made."""

    def __init__(self, name: EngineName, stack: ExitStack) -> None:
        self.name, self.engine = name, history_engine(name)
        self.client, self.dir, self.control = _NoSnapshots(), Path(), None
        self._folder = stack.enter_context(server_folder())
        options = f"{_OPTIONS[name]} {_HOLDING[name]}".split()
        creation = [f"--wal-segsize={_SEGMENT_BYTES >> 20}"] if name is EngineName.POSTGRES else []
        url, self._process = stack.enter_context(serving(name, self._folder, *options, creation=creation))
        self.session = stack.enter_context(closing(DRIVERS[name].connect(url)))
        if name is EngineName.MYSQL:
            execute(self.session, "CREATE DATABASE main", "USE main")
        else:  # a third of the files to copy
            execute(self.session, "ALTER DATABASE template0 IS_TEMPLATE false", "DROP DATABASE template0")
        self.url = url + "main" * (name is EngineName.MYSQL)
        self.commits: dict[Commit, Path] = {}
        self.cuts_logs = True
        """False for clones that ignore their cut."""
        self._copies, self._running = stack.enter_context(ExitStack()), stack.enter_context(ExitStack())
        self._clones: dict[tuple[Commit, Cut | None], Server] = {}
        """They keep running until a command may have written to one, because starts take most of the time."""

    def reset(self) -> None:
        """Delete the tables and the history, and shorten the recovery of later clones."""
        self._stop_clones()
        self.commits.clear()
        self._copies.close()
        self.cuts_logs = True
        if self.name is EngineName.POSTGRES:
            execute(self.session, "DROP SCHEMA public CASCADE; CREATE SCHEMA public", "CHECKPOINT")
        else:
            execute(
                self.session, "DROP DATABASE main", "CREATE DATABASE main", "USE main", "FLUSH BINARY LOGS"
            )

    def _stop_clones(self) -> None:
        self._clones.clear()
        self._running.close()

    def record(self) -> None:
        folder = self._copies.enter_context(server_folder())
        self._process.send_signal(signal.SIGSTOP)  # PostgreSQL's other processes write nothing by themselves
        try:
            subprocess.run(["cp", "-a", self._folder / "data", folder], check=True)
        finally:
            self._process.send_signal(signal.SIGCONT)
        self.commits[Commit(len(self.commits) + 1, time.time_ns() // 1000)] = folder

    def commit_together(self, endings: Sequence[Ending]) -> None:
        """Commit in one flush, and record it."""
        if any("PREPARED" in each.statement or "XA" in each.statement for each in endings):
            self.record()  # the first phase has had its own flush
        with ThreadPoolExecutor(len(endings)) as clients:
            hold = self._held_by_postgres if self.name is EngineName.POSTGRES else self._held_by_mysql
            with hold(endings) as are_logged:
                commits = [clients.submit(execute, each.session, each.statement) for each in endings]
                wait_until(lambda: are_logged(sum(each.done() for each in commits)), "the commits", 60, 0.02)
                self.record()
        for each in commits:
            each.result()

    @contextmanager
    def _held_by_postgres(self, endings: Sequence[Ending]) -> Iterator:
        for each in endings:
            execute(each.session, f"SET synchronous_commit = {'off' if each.is_asynchronous else 'on'}")
        try:
            yield lambda done: rows(self.session, f"SELECT count(*) {_HELD}") == [(len(endings) - done,)]
        finally:
            execute(self.session, f"SELECT pg_cancel_backend(pid) {_HELD}")
        for each in endings:
            execute(each.session, "RESET synchronous_commit")

    @contextmanager
    def _held_by_mysql(self, endings: Sequence[Ending]) -> Iterator:
        file, size, *_ = rows(self.session, "SHOW BINARY LOGS")[-1]

        def are_logged(done: int) -> bool:
            try:
                events = rows(self.session, f"SHOW BINLOG EVENTS IN '{file}' FROM {size}")
            except DRIVERS[self.name].error:  # an event is half written
                return False
            return sum(kind == "Gtid" for _, _, kind, *_ in events) + done == len(endings)

        execute(self.session, "SET GLOBAL rpl_semi_sync_source_enabled = ON")
        try:
            yield are_logged
        finally:
            execute(self.session, "SET GLOBAL rpl_semi_sync_source_enabled = OFF")

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run `sixfold when`, `diff`, `undo` or `restore-table` in this process."""
        app, notices = typer.Typer(), _Notices()
        for each in (commands.when, commands.diff, commands.undo, commands.restore_table):
            app.command()(with_option_groups(each))
        with (
            patch.object(commands, "open_past", lambda *_: nullcontext(self)),
            patch.object(reporting, "_listener", notices),
        ):
            result = CliRunner().invoke(app, words)
        if words[0] in ("undo", "restore-table") or words.count("--transaction") > 1:
            self._stop_clones()
        if not isinstance(result.exception, CommandFailed | SystemExit | None):
            raise result.exception
        errors = f"{notices.text}{result.stderr}{result.exception or ''}"
        return subprocess.CompletedProcess(words, result.exit_code, result.stdout, errors)

    # What `Past` asks of a control plane

    def earliest_us(self, cluster: str) -> int:
        return min(self.commits).time_us

    def commit_at(self, state: State, lsn_max: int = 0) -> Commit:
        within = (each for each in self.commits if each.time_us <= (state.time_us or each.time_us))
        if commit := max((each for each in within if each.lsn <= (lsn_max or each.lsn)), default=None):
            return commit
        raise CommandFailed("that time is before the earliest restorable time")

    def now_us(self, cluster: str) -> int:
        return max(self.commits).time_us

    def writer_of(self, cluster: str) -> Server:
        return self._server_at(self.url)

    def _server_at(self, url: str) -> Server:
        parts = urlsplit(url)
        return Server(
            self.name, f"{parts.hostname}:{parts.port}", Login(parts.username, parts.path[1:] or "main")
        )

    @contextmanager
    def _started(self, states: Sequence[State]) -> Iterator[list[Server]]:
        if not all(each.time_us for each in states):
            self.record()
        keys = [(self.commit_at(each), each.cut if self.cuts_logs else None) for each in states]
        for key in keys:
            self._clones[key] = self._clones.get(key) or self._clone(*key)
        yield [self._clones[each] for each in keys]

    def _clone(self, commit: Commit, cut: Cut | None) -> Server:
        stack = self._running
        folder = stack.enter_context(server_folder())
        subprocess.run(["cp", "-a", self.commits[commit] / "data", folder], check=True)
        for name in ("postmaster.pid", "auto.cnf", "mysql.sock", "mysql.sock.lock"):
            (folder / "data" / name).unlink(missing_ok=True)
        if cut:
            asyncio.run(self._cut(folder, cut.log_end))
        keeps_wal = ["--wal-keep-size=128MB"] if self.name is EngineName.POSTGRES else []
        url, _ = stack.enter_context(serving(self.name, folder, *_OPTIONS[self.name].split(), *keeps_wal))
        return self._server_at(url)._replace(time_us=commit.time_us)

    async def _cut(self, folder: Path, position: int) -> None:
        async def read(name: str, part: range | None = None) -> bytes | None:
            return (folder / name).read_bytes() if (folder / name).exists() else None

        if self.name is EngineName.POSTGRES:
            await cut_wal(DataDirectory(folder / "data", read), _SEGMENT_BYTES, position)
        else:
            await MysqlData(folder / "data", read).cut_binary_log(position)
