"""Every port of every process receives malformed input, and the cluster keeps serving."""

import os
import random
import re
import socket
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import pytest

from runtime.network.addresses import host_and_port
from tests.cluster import fuzzing
from tests.harness.real_cluster import Cluster

_MESSAGES_A_METHOD: Final = 2
_AT_ONCE: Final = 200
_LISTENING: Final = "0A"
_BUG: Final = re.compile(r"rpc\.bug|session\.bug|Traceback|never retrieved", re.IGNORECASE)


@pytest.mark.long
def test_malformed_input_crashes_no_process_and_disturbs_no_client(cluster: Cluster) -> None:
    seed = random.SystemRandom().randrange(1 << 32)
    rng = random.Random(seed)
    before = cluster.pids()
    with cluster.connect() as connection:
        connection.execute("CREATE TABLE t (id bigint PRIMARY KEY)")
        addresses = _listening(before.values())
        assert {host_and_port(each.address) for each in cluster.spec().processes} <= addresses

        hanging = []
        for address in sorted(addresses):
            for data in fuzzing.payloads(rng):
                hanging.append(fuzzing.send(address, data, rng))
            for each in [fuzzing.connect(address) for _ in range(_AT_ONCE)]:
                each.close()
        answered = 0
        for process in cluster.spec().without("api").processes:  # it speaks HTTP, not gRPC
            answered += fuzzing.call_every_method(process.address, rng, _MESSAGES_A_METHOD)
        assert answered > 500, f"seed {seed}: only {answered} calls were answered"

        # The connection from before all this, and a new one; while the half-open ones still hang.
        connection.execute("INSERT INTO t VALUES (1)")
        with cluster.connect() as another:
            assert another.execute("SELECT id FROM t").fetchall() == [(1,)], f"seed {seed}"
        assert sum(each is not None for each in hanging) > len(addresses)
    assert cluster.pids() == before, f"seed {seed}: a process died"
    for name, log in cluster.logs().items():
        bugs = [line for line in log.splitlines() if _BUG.search(line)]
        assert not bugs, f"seed {seed}: {name} met a bug: {bugs[:3]}"
    for each in hanging:
        if each is not None:
            each.close()


def _listening(pids: Iterable[int]) -> set[tuple[str, int]]:
    """The addresses on which these processes listen, according to the kernel."""
    inodes = {inode for pid in pids for inode in _sockets(pid)}
    found = set()
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        for line in Path(table).read_text().splitlines()[1:]:
            fields = line.split()
            if fields[3] == _LISTENING and fields[9] in inodes:
                address, _, port = fields[1].partition(":")
                # The last word is the IPv4 address, also of one that is mapped to IPv6.
                found.add((socket.inet_ntoa(bytes.fromhex(address[-8:])[::-1]), int(port, 16)))
    return found


def _sockets(pid: int) -> set[str]:
    found = set()
    for entry in Path(f"/proc/{pid}/fd").iterdir():
        try:
            target = os.readlink(entry)
        except OSError:
            continue  # closed meanwhile
        if target.startswith("socket:["):
            found.add(target[len("socket:[") : -1])
    return found
