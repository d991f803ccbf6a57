"""Commits on the fast paths, with both engines, while processes are traced, frozen and killed."""

import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from cluster.engine import EngineName
from runtime.rpc.log_messages import read_ack
from runtime.rpc.stream_format import HEAD
from tests.cluster.fast_path import check_rows, counter, insert_on_the_fast_path, needs_fast_path, text_of
from tests.harness.real_cluster import Cluster
from tests.harness.tools import lacks
from volume.frame import MAGIC_BYTES, read_header

pytestmark = [pytest.mark.long, needs_fast_path]

NODES = [f"s{number}" for number in range(1, 7)]
_TABLE = "CREATE TABLE t (id bigint PRIMARY KEY, v text)"


@pytest.mark.parametrize(
    ("engine", "frozen", "losses"),
    [
        (EngineName.POSTGRES, NODES, [("s1", "s2", "s3"), ("s5", "s6", "s1")]),
        (EngineName.MYSQL, NODES[::2], [("s3", "s4", "s5")]),
    ],
    ids=["postgres", "mysql"],
)
def test_commits_continue_while_a_node_is_frozen_and_survive_lost_disks(tmp_path, engine, frozen, losses):
    with Cluster(tmp_path, engine=engine) as cluster:
        cluster.up()
        count = 0
        with cluster.connect() as connection:
            connection.execute(_TABLE)
            for name in frozen:
                cluster.pause(name)
                count = insert_on_the_fast_path(cluster, connection, count)
                cluster.resume(name)
        cluster.until(cluster.all_copies_are_alike)
        check_rows(cluster, count)
        _lose_disks_right_after_an_acknowledgement(cluster, losses, count)


def _lose_disks_right_after_an_acknowledgement(cluster: Cluster, losses, count: int) -> None:
    """Each loss is a zone and one more node."""
    for lost in losses:
        pids, writer = cluster.pids(), cluster.status()["writer"]
        with cluster.connect() as connection:
            count = insert_on_the_fast_path(cluster, connection, count)
            for _ in range(9):  # two nodes have not got the last ones yet
                connection.execute("INSERT INTO t VALUES (%s, %s)", (count, text_of(count)))
                count += 1
            os.kill(pids[writer], signal.SIGKILL)  # first, so that it sends no deferred frames
            cluster.kill_everything({name: pid for name, pid in pids.items() if name != writer})
        for name in lost:
            shutil.rmtree(cluster.folder.path / name)
        cluster.up()
        check_rows(cluster, count)
        cluster.until(lambda: _is_repaired(cluster))


def _is_repaired(cluster: Cluster) -> bool:
    return cluster.all_copies_are_alike() and all(
        each["state"] == "ok" for each in cluster.status()["segments"]
    )


@pytest.mark.skipif(lacks("strace"), reason="needs strace")
def test_every_acknowledgement_follows_its_sync(cluster: Cluster, tmp_path: Path) -> None:
    cluster.must("sql", _TABLE)
    for name in NODES[4:]:
        cluster.kill(name)  # so each commit needs s1
    trace, before = tmp_path / "trace", counter(cluster, "s1", "fast_path_batches")
    words = ["strace", "-p", str(cluster.pids()["s1"]), "-o", trace, "-xx", "-s", "300000"]
    words += ["-e", "trace=pwrite64,fdatasync,io_submit,io_getevents,write,sendto"]
    with subprocess.Popen(words, stderr=subprocess.PIPE) as tracer, cluster.connect() as connection:
        assert b"attached" in tracer.stderr.readline()
        count = 0
        while (
            counter(cluster, "s1", "fast_path_batches") < before + 50
        ):  # a busy machine's syncs may be too slow
            count = insert_on_the_fast_path(cluster, connection, count)
        tracer.terminate()
    assert _checked_acknowledgements(trace.read_text().splitlines()) >= 50


def _checked_acknowledgements(calls: list[str]) -> int:
    """How many acknowledgements of traced frames there are. None may name an LSN that is not synced."""
    first = written = syncing = synced = checked = 0
    for call in calls:
        name = call.partition("(")[0]
        data = bytes.fromhex(found[1].replace("\\x", "")) if (found := re.search(r'"([^"]*)"', call)) else b""
        if name == "pwrite64" and MAGIC_BYTES in data:
            written = read_header(data, data.rindex(MAGIC_BYTES)).last_lsn
            first = first or written
        elif name == "fdatasync" and call.endswith("= 0"):
            synced = written
        elif name == "io_submit":
            syncing = written
        elif name == "io_getevents":
            synced = max(synced, syncing)
        elif name in ("write", "sendto") and (ack := read_ack(data[HEAD.size :])) and 0 < first <= ack[1]:
            assert ack[1] <= synced, f"LSN {ack[1]} was acknowledged when {synced} was synced"
            checked += 1
    return checked
