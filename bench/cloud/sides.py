"""The databases of this benchmark, each on three test machines of its own.

Construct all sides in one thread before any of them is created: a thread sees only the disks that were mounted
before it started.
"""

import pwd
import shutil
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from multiprocessing.pool import ThreadPool
from pathlib import Path
from typing import Any, Final, TypeVar

import psycopg

from bench.cloud.clients import MYSQL_USER, Pgbench, Server, Sysbench
from bench.cloud.steady_state import Storage, written_since
from bench.databases import mysql_plain, postgres
from bench.databases.mysql_side import fetched_server, first_answer
from bench.databases.side import PROGRAMS, value_of
from bench.databases.sixfold_side import REPOSITORY, metrics_at
from bench.harness.commands import COMMAND_S_MAX, run, start
from bench.harness.errors import BenchFailed
from bench.harness.lag import Replication
from bench.resources.disk import stats
from cluster.deployment_spec import ProcessSpec
from cluster.engine import EngineName, Login
from runtime.data_directory import DataDirectory
from runtime.network.addresses import host_and_port
from runtime.tls.certificates import self_signed
from tests.harness.chaos.setup import is_complete
from tests.harness.disks import FAST_DISK, DiskLimits
from tests.harness.hosts import Host, hosts
from tests.harness.waiting import wait_until
from tests.machines.three_machines import ThreeMachines
from volume.limits import MIB
from volume.quorum import COPIES

T = TypeVar("T")

MYSQLD_MIB: Final = 384
"""The memory that mysqld needs beside its buffer pool."""

READERS: Final = ("no reader", "one reader", "two readers")
COPIES_NAMES: Final = {3: "three copies", 6: "six copies"}

_PEER_PORT: Final = 6000
_CATCH_UP_S_MAX: Final = 1800.0
_BUFFERS: Final = {
    EngineName.POSTGRES: "shared_buffers=128MB",
    EngineName.MYSQL: "innodb_buffer_pool_size=128M",
}
_TUNED_POSTGRES: Final = (
    _BUFFERS[EngineName.POSTGRES],
    "max_wal_size=8GB",
    "wal_keep_size=2GB",
    "checkpoint_timeout=15min",
    "wal_compression=lz4",
    "commit_delay=800",
    "commit_siblings=8",
    "synchronous_standby_names='ANY 1 (*)'",
)
_TUNED_MYSQL: Final = (
    "--innodb_flush_method=O_DIRECT",
    "--innodb_redo_log_capacity=1G",
    "--innodb_log_buffer_size=16M",
    "--innodb_log_writer_threads=OFF",
    "--innodb_io_capacity=100",
    "--innodb_io_capacity_max=1000",
    "--innodb_change_buffering=all",
    "--binlog_group_commit_sync_delay=800",
    "--performance_schema=OFF",
)
_TUNED_REPLICA: Final = ("--sync_binlog=0", "--innodb_flush_log_at_trx_commit=2", "--log_replica_updates=OFF")
"""After a crash, a replica fetches what it has lost from the source."""


def in_parallel(step: Callable[[T], object], items: Sequence[T]) -> None:
    """Run the step for all items at once. An error is raised after all have finished, and Ctrl-C waits for none."""
    with ThreadPool(len(items)) as pool:
        pool.map(step, items, chunksize=1)


def waiting_bytes(segment: Path) -> int:
    """Return the size of the deltas above a segment's newest image."""
    ends = {each: each.name.split("-")[2] for each in segment.glob("*.layer")}
    covered = max((end for each, end in ends.items() if each.name.startswith("image")), default="")
    return sum(each.st_size for each in stats(each for each, end in ends.items() if end > covered))


class CloudSide(ABC):
    """A database on three machines. Their disks are unlimited while it is created and filled."""

    clients: Pgbench | Sysbench

    def __init__(self, name: str, machines: list[Host], memory_mib: int) -> None:
        self.name = name
        self.hosts = machines
        self.memory_mib = memory_mib
        self.disks = [host.disk for host in machines if host.disk]
        self.scale = 0
        self.loaded_bytes = 0
        """The space that the disks used right after the load."""

    @abstractmethod
    def create(self) -> None:
        """Create an empty database, and start it."""

    @abstractmethod
    def start(self) -> None: ...

    @abstractmethod
    def stop(self) -> None: ...

    def servers(self) -> list[Server]:
        """Return the writer, followed by the readers."""
        return [Server(host, _PEER_PORT) for host in self.hosts]

    def load(self, scale: int) -> None:
        self.scale = scale
        self.clients.fill(self.servers()[0], scale)
        self.wait_for_readers()
        self.loaded_bytes = self.disk_bytes()

    def wait_for_readers(self) -> None:
        """Wait until the readers and the disks have all changes."""
        with self.replications(self.servers()) as replications:
            for each in replications:
                wait_until(partial(each.has_replayed, each.position()), "a reader", _CATCH_UP_S_MAX)
        run(["sync", "--file-system", *(host.home for host in self.hosts)])

    def storage(self, hosts: Sequence[Host]) -> Storage:
        """Ask the storage nodes of these machines. Raises BenchFailed if none answers."""
        return Storage(disk_bytes=self.disk_bytes())

    def disk_bytes(self) -> int:
        return sum(shutil.disk_usage(host.home).used for host in self.hosts)

    def limit(self, limits: DiskLimits) -> None:
        for disk in self.disks:
            disk.limit(limits)

    @contextmanager
    def replications(self, servers: Sequence[Server]) -> Iterator[list[Replication]]:
        writer, *readers = servers
        with ExitStack() as stack:
            opened = [stack.enter_context(self.clients.replication(writer, each)) for each in readers]
            yield [each for each in opened if each]

    def kill(self) -> None:
        self.limit(FAST_DISK)
        for host in self.hosts:
            host.kill()


class SixfoldOnMachines(CloudSide):
    """A deployment from the source tree `code`. `up` has more options for its creation."""

    def __init__(
        self,
        undoing: ExitStack,
        engine: EngineName,
        memory_mib: int,
        readers: int,
        up: Sequence[str] = (),
        code: Path = REPOSITORY,
        copies: int = COPIES,
    ) -> None:
        options = ("--set", _BUFFERS[engine], "--copies", str(copies), *up)
        self.cluster = ThreeMachines(undoing, engine, options, disk=FAST_DISK, memory_bytes=memory_mib * MIB)
        super().__init__("Sixfold", self.cluster.hosts, memory_mib)
        self._readers, self._copies, self._read_zones = readers, copies, "auto"
        self._wal_positions: list[tuple[float, int]] = []
        self.use_code(code)

    def use_code(self, code: Path) -> None:
        """Choose the source tree of the next start."""
        for host in self.hosts:
            host.code = code

    def create(self) -> None:
        self.cluster.start()
        self.set_readers(self._readers)
        self.clients = self._sysbench() if self.cluster.engine is EngineName.MYSQL else self._pgbench()

    def set_readers(self, count: int) -> None:
        """Add or remove readers, and wait until all instances run."""
        _writer, *readers = self._instances()
        for each in readers[count:]:
            self.hosts[0].must("instances", "remove", each["id"])
        for _ in range(count - len(readers)):
            self.hosts[0].must("instances", "add")
        wait_until(
            lambda: [each["state"] for each in self._instances()] == ["ok"] * (1 + count), "the readers"
        )
        self.name = f"Sixfold, {READERS[count]}" + f", {COPIES_NAMES[self._copies]}" * (
            self._copies != COPIES
        )

    def set_copies(self, count: int) -> None:
        """Change the number of copies, and wait until all are complete. Call `set_readers` afterwards."""
        if count != self._copies:
            self.hosts[0].must("nodes", "set", "--copies", str(count), "--yes")
            wait_until(lambda: is_complete(self.cluster), "the copies", _CATCH_UP_S_MAX, interval_s=1.0)
            self._copies, self.loaded_bytes, self._wal_positions = count, 0, []

    def set_read_zones(self, zones: str) -> None:
        """Restart the deployment, if it has another setting."""
        if zones != self._read_zones:
            self.stop()
            self.start("--read-zones", zones)
            self._read_zones = zones

    def start(self, *options: str) -> None:
        in_parallel(lambda host: host.must("up", "--detach", *options), self.hosts)
        wait_until(lambda: is_complete(self.cluster), "a complete cluster", interval_s=1.0)

    def stop(self) -> None:
        in_parallel(lambda host: host.pids() and host.must("down"), self.hosts)

    def servers(self) -> list[Server]:
        by_address = {host.address: host for host in self.hosts}
        addresses = [host_and_port(each["sql_address"]) for each in self._instances()]
        return [Server(by_address[address], port) for address, port in addresses]

    def storage(self, hosts: Sequence[Host]) -> Storage:
        found = []
        for node in self._nodes(hosts):
            with suppress(BenchFailed):  # one late answer must not end a long run
                found.append(metrics_at(node.metrics))
        if not found:
            raise BenchFailed("no storage node serves its metrics")
        names = "sixfold_compaction_backlog", "sixfold_history_bytes", "sixfold_layer_bytes"
        peaks = (max(each.get(name, 0.0) for each in found) for name in names)
        return Storage(*peaks)._replace(history_to_wal=self._history_to_wal(), disk_bytes=self.disk_bytes())

    def _nodes(self, hosts: Sequence[Host]) -> list[ProcessSpec]:
        return [node for host in hosts for node in DataDirectory(host.folder).load().of_role("storage")]

    def _history_to_wal(self) -> float:
        """Return 0 while the history still has the load, whose ratio is another one."""
        if not isinstance(self.clients, Pgbench) or (status := self.cluster.status()) is None:
            return 0.0
        self._wal_positions.append((time.time(), self.clients.wal_position(self.servers()[0])))
        volume = status["volume"]
        if not (wal_bytes := written_since(volume["short_since_s"] or 0, self._wal_positions)):
            return 0.0
        segments = (each for host in self.hosts for each in host.folder.glob("*/segments/*"))
        return float(volume["history_bytes"] + sum(map(waiting_bytes, segments))) / wal_bytes

    def _instances(self) -> list[dict[str, Any]]:
        """Return the status of each instance, the writer's first."""

        def with_writer() -> list[dict[str, Any]]:
            if (status := self.cluster.status()) is None or not (writer := status["writer"]):
                return []
            return sorted(status["instances"], key=lambda each: each["id"] != writer)

        return wait_until(with_writer, "a writer")

    def _pgbench(self) -> Pgbench:
        passfile = self.hosts[0].home.parent / "pgpass"
        passfile.touch(0o600)
        passfile.write_text(f"*:*:*:*:{self.cluster.password}\n")
        return Pgbench(f"user={Login().user} dbname={Login().database} passfile={passfile}")

    def _sysbench(self) -> Sysbench:
        with closing(self.cluster.connect()) as connection:
            connection.execute(f"CREATE USER {MYSQL_USER}")
            connection.execute(f"GRANT ALL ON {Login().database}.* TO {MYSQL_USER}")
        return Sysbench()


class PostgresOnMachines(CloudSide):
    """A tuned primary that waits for one of two standbys."""

    clients: Pgbench

    def __init__(self, undoing: ExitStack, memory_mib: int) -> None:
        machines = undoing.enter_context(hosts(3, disk=FAST_DISK, memory_bytes=memory_mib * MIB))
        super().__init__("PostgreSQL, two standbys", machines, memory_mib)
        self.clients = Pgbench(f"user={postgres.USER} dbname=postgres")

    def create(self) -> None:
        primary, *standbys = self.hosts
        primary.home.parent.chmod(0o755)
        for host in self.hosts:
            shutil.chown(host.home, "nobody")
        self._run(primary, "initdb", *postgres.INITDB)
        self._configure(primary.home / "data")
        self._control(primary, "start")
        source = self.clients.dsn(self.servers()[0])
        for host in standbys:
            self._run(host, "pg_basebackup", "-d", source, "--write-recovery-conf", "--checkpoint=fast")
        self.start()

    def start(self) -> None:
        for host in self.hosts:
            if not host.pids():
                self._control(host, "start")
        counting = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
        with psycopg.connect(self.clients.dsn(self.servers()[0]), autocommit=True) as connection:
            wait_until(lambda: value_of(connection, counting) == len(self.hosts) - 1, "the standbys")

    def stop(self) -> None:
        for host in self.hosts:
            if host.pids():
                self._control(host, "stop")
        wait_until(lambda: not any(host.pids() for host in self.hosts), "the servers to exit")

    def _configure(self, data: Path) -> None:
        key, certificate = self_signed()
        settings = [f"port={_PEER_PORT}", "listen_addresses='*'", "unix_socket_directories=''", "ssl=on"]
        settings += ["dynamic_shared_memory_type=sysv", *_TUNED_POSTGRES]
        files = {
            "server.key": key,
            "server.crt": certificate,
            "postgresql.auto.conf": "".join(f"{each}\n" for each in settings),
            "pg_hba.conf": "hostssl all,replication all samenet trust\n",
        }
        for name, text in files.items():
            (data / name).touch(0o600)
            (data / name).write_text(text)
            shutil.chown(data / name, "nobody")

    def _control(self, host: Host, action: str) -> None:
        self._run(host, "pg_ctl", "--log=postgres.stderr", f"--timeout={COMMAND_S_MAX:.0f}", action)

    def _run(self, host: Host, program: str, *arguments: str) -> None:
        ids = ("--reuid=nobody", f"--regid={pwd.getpwnam('nobody').pw_gid}")
        # In its own IPC namespace, a killed server leaves no shared memory behind.
        as_nobody = ("unshare", "--ipc", "setpriv", *ids, "--clear-groups", "--reset-env")
        run(host.inside(*as_nobody, str(PROGRAMS / program), "-D", "data", *arguments), cwd=host.home)


class MySqlOnMachines(CloudSide):
    """A tuned source that waits for one of two semi-synchronous replicas. Its buffer pool has all spare memory."""

    def __init__(self, undoing: ExitStack, memory_mib: int) -> None:
        machines = undoing.enter_context(hosts(3, disk=FAST_DISK, memory_bytes=memory_mib * MIB))
        super().__init__("MySQL, two replicas", machines, memory_mib)
        self.clients = Sysbench()
        pool_mib = max(1, (memory_mib - MYSQLD_MIB) // 128) * 128  # InnoDB would round it up
        self._words = [*mysql_plain.server_command(fetched_server()), *_TUNED_MYSQL, "--skip_name_resolve"]
        self._words += [f"--innodb_buffer_pool_size={pool_mib}M", "--innodb_buffer_pool_instances=1"]
        self._processes: list[subprocess.Popen[str]] = []

    def create(self) -> None:
        first = self.hosts[0].home.parent / "first.sql"
        first.write_text(mysql_plain.first_statements(MYSQL_USER))
        options = ("--initialize-insecure", f"--init_file={first}")
        in_parallel(lambda host: run(self._command(host, *options)), self.hosts)
        self.start()

    def start(self) -> None:
        source, *replicas = self.hosts
        for number, host in enumerate(self.hosts, 1):
            role = mysql_plain.PRIMARY if host is source else (*mysql_plain.REPLICA, *_TUNED_REPLICA)
            options = (*role, f"--server_id={number}", f"--port={_PEER_PORT}", "--socket=mysql.sock")
            with (host.home / "mysqld.stderr").open("a") as log:
                self._processes.append(start(self._command(host, *options), output=log))
        self._ask(source, "SELECT 1")
        for host in replicas:
            self._ask(
                host,
                f"CHANGE REPLICATION SOURCE TO SOURCE_HOST = '{source.address}', SOURCE_PORT = {_PEER_PORT},"
                f" SOURCE_USER = '{MYSQL_USER}', SOURCE_SSL = 1, SOURCE_AUTO_POSITION = 1",
            )
            self._ask(host, "START REPLICA")
        counting = "SHOW STATUS LIKE 'Rpl_semi_sync_source_clients'"
        wait_until(lambda: int(self._ask(source, counting)[0][1]) == len(replicas), "the replicas")

    def stop(self) -> None:
        for process in self._processes:
            process.terminate()
            process.wait(COMMAND_S_MAX)
        self._processes.clear()

    def _command(self, host: Host, *options: str) -> list[str]:
        return host.inside(*self._words, f"--datadir={host.home}/data", f"--tmpdir={host.home}", *options)

    def _ask(self, host: Host, statement: str) -> list[tuple[Any, ...]]:
        return first_answer(statement, _PEER_PORT, host.address, MYSQL_USER)
