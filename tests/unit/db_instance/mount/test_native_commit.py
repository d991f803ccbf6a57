"""Commits through a real mount that the fast path sends to real storage nodes, over loopback."""

import os
import random

import pytest

from db_instance.engines.mysql.files.file_names import FILE_NAMES
from db_instance.mount.native_commit import HAS_FAST_PATH
from runtime.rpc.socket_transport import SocketTransport
from tests.harness.mounted_volume import MountedVolume, needs_mount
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
