"""MySQL on a plain disk with semi-synchronous replicas; a commit waits until a quorum of them has received it.

All servers have the settings of Sixfold's writer, since each may have to take over. Only the settings that
suit the volume but not a disk stay at MySQL's defaults: doublewrite is on, and each commit syncs the redo log.
"""

import shutil
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Final

from bench.databases.cluster_state import until
from bench.databases.mysql_side import MySqlSide, first_answer, gtid_replication
from bench.databases.peers import Peer
from bench.databases.side import HOST
from bench.harness.commands import run, start
from bench.harness.lag import Replication
from bench.harness.processes import ProcessClass
from runtime.network.addresses import host_and_port

_SHARED: Final = (
    "innodb_",
    "binlog_",
    "replica_",
    "performance_schema",
    "max_",
    "table_",
    "thread_",
    "character_set_server",
    "collation_server",
    "partial_revokes",
    "skip_name_resolve",
)
"""Settings with these name prefixes are taken from Sixfold."""
_OF_THE_VOLUME: Final = (
    "innodb_doublewrite",
    "innodb_use_native_aio",
    "innodb_extend_and_initialize",
    "innodb_temp",
    "innodb_flush_log_at_trx_commit",
    "innodb_flush_method",
    "innodb_tmpdir",
    "innodb_write_io_threads",
)
_CHOSEN: Final = """
SELECT variable_name, variable_value
FROM performance_schema.variables_info JOIN performance_schema.global_variables USING (variable_name)
WHERE variable_source = 'COMMAND_LINE'"""

PRIMARY: Final = (
    "--plugin_load_add=semisync_source.so",
    "--rpl_semi_sync_source_enabled=ON",
    "--rpl_semi_sync_source_timeout=4000000000",  # it never falls back to asynchronous replication
)
REPLICA: Final = (
    "--plugin_load_add=semisync_replica.so",
    "--rpl_semi_sync_replica_enabled=ON",
    "--skip_replica_start",
)


def server_command(server: Path) -> list[str]:
    """Return the start of the command line of every plain server."""
    prefix = server.parents[1]
    return [
        str(server),
        "--no-defaults",
        "--user=root",
        "--mysqlx=OFF",
        f"--plugin_dir={prefix}/lib/plugin",
        f"--lc_messages_dir={prefix}/share/mysql",
        f"--character_sets_dir={prefix}/share/mysql/charsets",
        "--gtid_mode=ON",
        "--enforce_gtid_consistency=ON",
        "--log_bin=binlog",
        "--sync_binlog=1",
    ]


def first_statements(account: str) -> str:
    """Return the init file that creates the database, and an account without a password."""
    return f"SET sql_log_bin = 0;\nCREATE DATABASE main;\nCREATE USER {account};\nGRANT ALL ON *.* TO {account};\n"


def settings_of(ours: MySqlSide) -> list[str]:
    """Return options for a plain server: the settings of Sixfold's writer, and those of its reader's applier."""
    host, port = host_and_port(ours.reader())
    chosen = {name: value for name, value in first_answer(_CHOSEN, ours.port)}
    chosen |= {
        name: value for name, value in first_answer(_CHOSEN, port, host) if name.startswith("replica_")
    }
    return [
        f"--{name}={value}"
        for name, value in chosen.items()
        if name.startswith(_SHARED) and not name.startswith(_OF_THE_VOLUME)
    ]


class PlainMySql:
    """A primary on `port`, and its replicas on the following ports."""

    def __init__(self, folder: Path, port: int, server: Path, settings: Sequence[str], peer: Peer) -> None:
        self.name = peer.name
        self._replicas = peer.standbys
        self._primary = [*PRIMARY, f"--rpl_semi_sync_source_wait_for_replica_count={peer.quorum}"]
        if not peer.standbys:
            self._primary = []
        self.port = port
        self._folder = folder
        self._words = (*server_command(server), *settings)
        self._servers: list[subprocess.Popen[str]] = []

    def pids(self) -> list[int]:
        return [server.pid for server in self._servers]

    def classes(self) -> dict[int, ProcessClass]:
        primary, *replicas = self.pids()
        return {primary: ProcessClass.WRITER_ENGINE} | dict.fromkeys(replicas, ProcessClass.STANDBYS)

    def commits(self) -> None:
        return None

    def backlog(self) -> None:
        return None

    def replication(self) -> AbstractContextManager[Replication]:
        return gtid_replication(self)

    def reader(self) -> str:
        return f"{HOST}:{self.port + 1}"

    def make(self) -> None:
        """Create the primary's data, and the replicas' as copies of it."""
        first, data = self._folder / "first.sql", self._folder / "0"
        first.write_text(first_statements(f"sixfold@'{HOST}'"))
        run([*self._words, "--initialize-insecure", f"--datadir={data}", f"--init_file={first}"])
        (data / "auto.cnf").unlink()  # each server chooses a UUID of its own
        for number in range(1, self._replicas + 1):
            shutil.copytree(data, self._folder / str(number))

    @contextmanager
    def running(self, *, keeps_data: bool) -> Iterator[None]:
        """Run all servers until the block is left. With `keeps_data`, they then shut down cleanly."""
        source = f"SOURCE_HOST = '{HOST}', SOURCE_PORT = {self.port}, SOURCE_USER = 'sixfold', SOURCE_AUTO_POSITION = 1"
        try:
            for number in range(self._replicas + 1):
                self._start(number, REPLICA if number else self._primary)
            first_answer("SELECT 1", self.port)
            for port in range(self.port + 1, self.port + self._replicas + 1):
                first_answer(f"CHANGE REPLICATION SOURCE TO {source}", port)
                first_answer("START REPLICA", port)
            until(lambda: not self._replicas or self.waits_for_replicas())
            yield
        finally:
            for server in self._servers:
                server.send_signal(signal.SIGTERM if keeps_data else signal.SIGKILL)
            for server in self._servers:
                server.wait()

    def waits_for_replicas(self) -> bool:
        found = {
            name: value for name, value in first_answer("SHOW STATUS LIKE 'Rpl_semi_sync_source%'", self.port)
        }
        wanted = {"status": "ON", "clients": str(self._replicas), "no_tx": "0"}
        return all(found[f"Rpl_semi_sync_source_{name}"] == value for name, value in wanted.items())

    def _start(self, number: int, options: Sequence[str]) -> None:
        words = [*self._words, *options, f"--datadir={self._folder / str(number)}", "--socket=mysql.sock"]
        words += [f"--server_id={number + 1}", f"--port={self.port + number}", f"--bind_address={HOST}"]
        with (self._folder / f"{number}.log").open("w") as log:
            self._servers.append(start(words, output=log))


@contextmanager
def plain_mysql(
    folder: Path, port: int, server: Path, settings: Sequence[str], peer: Peer, *, keeps_data: bool
) -> Iterator[PlainMySql]:
    """Run a primary and its replicas in `folder`. They are created if the directory does not exist."""
    side = PlainMySql(folder, port, server, settings, peer)
    if not folder.exists():
        folder.mkdir()
        side.make()
    with side.running(keeps_data=keeps_data):
        yield side
