"""Commits through a real mount that the fast path sends to real storage nodes, over loopback."""

import os
import random
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from db_instance.engines.mysql.files.file_names import FILE_NAMES
from db_instance.fast_path.native_commit import HAS_FAST_PATH
from runtime.rpc.socket_transport import SocketTransport
from runtime.system.worker_threads import WorkerThreads
from tests.harness.mounted_volume import MountedVolume, needs_mount
from tests.harness.tls_peers import World
from tests.harness.waiting import wait_until
from volume.limits import KIB, MIB

pytestmark = [needs_mount, pytest.mark.skipif(not HAS_FAST_PATH, reason="no C extensions")]

_START = 16 * KIB


def test_the_next_writer_finds_commits_in_several_groups(tmp_path):
    rng, written = random.Random(1), bytearray()
    with MountedVolume(
        tmp_path, group_bytes=MIB, sockets=SocketTransport(), file_names=FILE_NAMES
    ) as mounted:
        redo, binlog = mounted.folder / "#innodb_redo/1", mounted.folder / "binlog.1"
        redo.parent.mkdir()
        redo.write_bytes(bytes(2 * MIB))
        with redo.open("r+b", buffering=0) as first, binlog.open("wb", buffering=0) as second:
            os.fsync(first.fileno())
            first.seek(_START)

            def commit() -> bool:
                written.extend(block := rng.randbytes(512))
                first.write(block)
                second.write(block)
                os.fdatasync(second.fileno())
                return mounted.volume._log.fast_path_commits >= 10

            wait_until(commit, "commits on the fast path", interval_s=0)
        mounted.reopen()
        assert redo.read_bytes()[_START : _START + len(written)] == binlog.read_bytes() == written


@pytest.mark.long
def test_fast_commits_alternate_with_a_load_in_worker_threads(tmp_path):
    rng, written = random.Random(1), bytearray()
    rows, sockets = rng.randbytes(2 * MIB), SocketTransport(World(tmp_path, None).machine("m1"))
    with MountedVolume(tmp_path, sockets=sockets, file_names=FILE_NAMES, workers=WorkerThreads(4)) as mounted:
        log, tables = mounted.volume._log, [mounted.folder / f"{number}.ibd" for number in range(4)]
        with (mounted.folder / "binlog.1").open("wb", buffering=0) as binlog, ThreadPoolExecutor(1) as pool:

            def load(table):
                with table.open("wb", buffering=0) as file:
                    file.write(rows)
                    os.fsync(file.fileno())
                return log.fast_path_commits

            def commit(loading):
                written.extend(block := rng.randbytes(512))
                binlog.write(block)
                os.fdatasync(binlog.fileno())
                return loading.done() and log.fast_path_commits > loading.result()

            for table in tables:
                wait_until(partial(commit, pool.submit(load, table)), "a fast commit", interval_s=0)
        mounted.crash()
        assert (mounted.folder / "binlog.1").read_bytes() == written
        assert all(table.read_bytes() == rows for table in tables)
