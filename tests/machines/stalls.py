"""`python -m tests.machines.stalls`: stalls the writer's disk and then a reader's, and prints how long clients wait.

It runs on three machines, as root. The engine logs every statement, and its table is in the local cache but not in
memory. The exit status is 1 after a failover or a lost session of the writer, or if a client has waited for half of the
stall. The times are only printed, because they depend on the machine's load.
"""

import argparse
import random
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from cluster.engine import EngineName
from cluster.routing.ports import READER_PORT
from tests.harness.chaos.setup import is_complete, run_with_cluster
from tests.harness.dialects import ERRORS, Connection, add_engine_option
from tests.harness.disks import FAST_DISK
from tests.harness.hosts import Host
from tests.harness.waiting import wait_until
from tests.machines.three_machines import ThreeMachines
from volume.limits import GIB

_DOUBLINGS: Final = 16
_ROWS: Final = 1 << _DOUBLINGS
_PAUSE_S: Final = 0.1
_MARGIN_S: Final = 5
"""The clients also run for this long before and after a stall."""
_SETTINGS: Final = {
    EngineName.POSTGRES: ("shared_buffers=16MB", "log_statement=all"),
    EngineName.MYSQL: (
        "innodb_buffer_pool_size=24M",
        "general_log=ON",
        "slow_query_log=ON",
        "long_query_time=0",
    ),
}


class Client(threading.Thread):
    """Repeats a step until it fails or is stopped."""

    def __init__(self, step: Callable[[], object]) -> None:
        super().__init__(daemon=True)
        self.longest_s = 0.0
        self.error = ""
        self.stopping = threading.Event()
        self._step = step

    def run(self) -> None:
        while not self.error and not self.stopping.wait(_PAUSE_S):
            began_s = time.monotonic()
            try:
                self._step()
            except ERRORS as error:
                self.error = str(error).splitlines()[0]
            self.longest_s = max(self.longest_s, time.monotonic() - began_s)


@contextmanager
def _running(steps: Mapping[str, Callable[[], object]]) -> Iterator[dict[str, Client]]:
    clients = {name: Client(step) for name, step in steps.items()}
    for client in clients.values():
        client.start()
    time.sleep(_MARGIN_S)
    yield clients
    time.sleep(_MARGIN_S)
    for name, client in clients.items():
        client.stopping.set()
        client.join(60)
        assert not client.is_alive(), f"the client of {name} still waits"
        print(
            f"  {name}: longest wait {client.longest_s:.1f} s", client.error and f"(closed: {client.error})"
        )


def _stall(host: Host, seconds: int) -> None:
    """Also print which main threads have waited in the kernel, and where."""
    blocked = Counter()
    with host.disk.stalled(seconds):
        until_s = time.monotonic() + seconds
        while time.monotonic() < until_s:
            for process in (Path("/proc", str(pid)) for pid in host.pids()):
                with suppress(OSError):
                    if "State:\tD" in (process / "status").read_text():
                        words = (process / "cmdline").read_text().split("\0")
                        name = words[words.index("--id") + 1] if "--id" in words else words[0].strip()
                        blocked[name, (process / "wchan").read_text()] += 1
            time.sleep(1)
    for (name, place), samples in blocked.items():
        if samples > 2:
            print(f"  {name} was blocked for about {samples} s in {place}")


def _connect(cluster: ThreeMachines, address: tuple[str, int]) -> Connection:
    return cluster.dialect.connect(*address, 100, cluster.password)


def _execute(connection: Connection, *statements: str) -> None:
    for each in statements:
        connection.execute(each.format(key=random.randrange(_ROWS)))


def _fill(cluster: ThreeMachines) -> None:
    with _connect(cluster, cluster.sql_address(cluster.writer())) as connection:
        connection.execute("CREATE TABLE items (id int PRIMARY KEY, n int, filler text)")
        connection.execute("INSERT INTO items VALUES (0, 0, repeat('x', 1000))")
        for power in range(_DOUBLINGS):
            connection.execute(f"INSERT INTO items SELECT id + {1 << power}, n, filler FROM items")


_UPDATE: Final = "UPDATE items SET n = n + 1 WHERE id = {key}"
_READ: Final = "SELECT n FROM items WHERE id = {key}"
_SCAN: Final = "SELECT sum(n) FROM items WHERE id BETWEEN {key} AND {key} + 300"
_TEMPORARY: Final = (
    "CREATE TEMPORARY TABLE scratch (filler text)",
    "INSERT INTO scratch VALUES " + ", ".join(["(repeat('x', 1000))"] * 20),
    "DROP TABLE scratch",
)


def stall_writer(cluster: ThreeMachines, seconds: int, temporary_tables: bool) -> bool:
    host, epoch = cluster.writers_host(), cluster.epoch()
    print(f"The disk of the writer's {host.name} stalls for {seconds} s; {cluster.leader().name} leads.")
    connect = partial(_connect, cluster, cluster.sql_address(host.name))
    steps = {
        "updates": partial(_execute, connect(), _UPDATE),
        "reads": partial(_execute, connect(), _READ),
        "scans": partial(_execute, connect(), _SCAN),
        "new sessions": lambda: connect().close(),
    }
    may_wait = {"temporary tables": partial(_execute, connect(), *_TEMPORARY)} if temporary_tables else {}
    host.memory.drop_page_cache()
    with _running(steps | may_wait) as clients:
        _stall(host, seconds)
    longest_s = max(clients[name].longest_s for name in steps)
    is_kept = wait_until(cluster.epoch, "a control plane") == epoch
    print(
        f"WRITER: statements waited up to {longest_s:.1f} s (goal: 3 s), {'without' if is_kept else 'WITH'} a failover"
    )
    return is_kept and longest_s < seconds / 2 and not any(each.error for each in clients.values())


def stall_reader(cluster: ThreeMachines, seconds: int) -> bool:
    writer = cluster.writers_host()
    host = next(each for each in cluster.hosts if each is not writer)
    print(f"The disk of a reader's {host.name} stalls for {seconds} s; {cluster.leader().name} leads.")
    endpoint = writer.address, cluster.sql_address(writer.name)[1] + READER_PORT
    addresses = {
        "reads at the instance": cluster.sql_address(cluster.instance_on(host)),
        "reads at the reader endpoint, 1": endpoint,
        "reads at the reader endpoint, 2": endpoint,  # each reader gets one of the two
    }
    steps = {name: partial(_execute, _connect(cluster, it), _READ) for name, it in addresses.items()}
    updates = partial(_execute, _connect(cluster, cluster.sql_address(writer.name)), _UPDATE)
    host.memory.drop_page_cache()
    with _running(steps | {"updates": updates}) as clients:
        _stall(host, seconds)
    longest_s = max(clients[name].longest_s for name in steps)
    print(f"READER: sessions were answered or closed within {longest_s:.1f} s (goal: 15 s)")
    return max(longest_s, clients["updates"].longest_s) < seconds / 2 and not clients["updates"].error


def _until_complete(cluster: ThreeMachines) -> None:
    wait_until(lambda: is_complete(cluster), "a complete cluster", interval_s=1.0)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.machines.stalls", description=__doc__)
    add_engine_option(parser)
    parser.add_argument("--seconds", type=int, default=60, help="of each stall (default %(default)s)")
    parser.add_argument("--encrypted", action="store_true", help="with encryption at rest")
    parser.add_argument(
        "--temporary-tables", action="store_true", help="one more client of the writer uses them"
    )
    parser.add_argument("--keep-logs", type=Path, metavar="DIR", help="copy all processes' logs there")
    options = parser.parse_args()

    def make(_prefix: str, undoing: ExitStack) -> ThreeMachines:
        up = [f"--set={each}" for each in _SETTINGS[options.engine]]
        return ThreeMachines(
            undoing, options.engine, up, options.encrypted, disk=FAST_DISK, memory_bytes=2 * GIB
        )

    def perform(cluster: ThreeMachines) -> int:
        cluster.create_deployment()
        _fill(cluster)  # before the readers start, so that none of them skips this load later
        for host in cluster.hosts[1:]:
            cluster.join(host)
        cluster.until_grown()
        passed = stall_writer(cluster, options.seconds, options.temporary_tables)
        _until_complete(cluster)
        passed &= stall_reader(cluster, options.seconds)
        _until_complete(cluster)
        print(*(bugs := cluster.bugs()), "passed" if passed and not bugs else "FAILED", sep="\n")
        return 0 if passed and not bugs else 1

    return run_with_cluster(make, perform, options.keep_logs, options.engine)


if __name__ == "__main__":
    sys.exit(main())
