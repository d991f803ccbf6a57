"""Writes that extend a table on the fast path of a real mount. No background flush commits them."""

import errno
import os
import random
from contextlib import contextmanager, suppress

import pytest

from db_instance.engines.mysql.files.file_names import FILE_NAMES
from db_instance.fast_path.native_commit import HAS_FAST_PATH
from db_instance.mount import server
from runtime.rpc.socket_transport import SocketTransport
from tests.harness.innodb_pages import PAGE_BYTES, innodb_page
from tests.harness.mounted_volume import MountedVolume, needs_mount
from volume.limits import VOLUME_BYTES_MAX

pytestmark = [needs_mount, pytest.mark.skipif(not HAS_FAST_PATH, reason="no C extensions")]

_PAGES = [innodb_page(number, content=b"rows" * 4000) for number in range(20)]


@pytest.fixture
def mounted(tmp_path):
    with MountedVolume(tmp_path, sockets=SocketTransport(), file_names=FILE_NAMES) as mounted:
        mounted.call(mounted._flushing.cancel)
        mounted.run(mounted.files.call(mounted.files.tree.space.need, 8192))
        yield mounted


@contextmanager
def _synced_file(path, content):
    with path.open("w+b", buffering=0) as file:
        file.write(content)
        os.fsync(file.fileno())
        yield file


@pytest.mark.parametrize("synced", ["table", "log"])
def test_appended_blocks_are_committed_with_their_table_and_before_the_log(mounted, synced):
    mounted.files.tree.order.indexes.built_below = 1  # the log could overtake these pages within the file
    path = mounted.folder / "t.ibd"
    with _synced_file(path, _PAGES[0]) as table, _synced_file(mounted.folder / "binlog.1", b"a") as log:
        for page in _PAGES[1:]:
            table.write(page)
        if synced == "log":
            log.write(b"b")
        os.fdatasync((log if synced == "log" else table).fileno())
    assert mounted.call(lambda: mounted.files.fast_writes)
    mounted.crash()
    assert path.read_bytes() == b"".join(_PAGES)


def test_a_full_volume_refuses_only_growth(mounted, monkeypatch):
    mounted.mount.refuses_growth = True
    with _synced_file(mounted.folder / "t.ibd", _PAGES[0]) as table:
        table.write(_PAGES[1])
        mounted.call(lambda: monkeypatch.setattr(server, "VOLUME_RESERVE_BYTES", VOLUME_BYTES_MAX))
        os.pwrite(table.fileno(), _PAGES[0], 0)
        with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
            table.write(_PAGES[2])


def test_nothing_is_read_or_committed_after_a_run_has_lost_its_report(mounted, monkeypatch):
    def fail(*_, **__):
        raise MemoryError

    path, files = mounted.folder / "t.ibd", mounted.files
    with suppress(OSError), _synced_file(path, _PAGES[0]) as table:
        mounted.call(lambda: monkeypatch.setattr(files.tree, "on_lent_written", fail))
        table.write(_PAGES[1])
        mounted.call(mounted.mount.abort)  # the mount of a lost volume would not answer the close
    assert mounted.call(lambda: files.has_lost_writes and mounted.volume.is_lost)
    with pytest.raises(MemoryError):
        mounted.run(files.sync_all())
    mounted.crash()
    assert path.read_bytes() == _PAGES[0]


def test_the_zeros_of_a_new_table_take_no_pages(mounted):
    path = mounted.folder / "t.ibd"
    path.write_bytes(b"\0" * PAGE_BYTES)
    assert (path.stat().st_size, path.stat().st_blocks) == (PAGE_BYTES, 0)


def test_writes_around_the_end_give_the_same_file_as_on_a_disk(mounted, tmp_path):
    rng, paths = random.Random(1), (mounted.folder / "t.ibd", tmp_path / "plain")
    with _synced_file(paths[0], b"") as table, _synced_file(paths[1], b"") as plain:
        for _ in range(150):
            size = paths[1].stat().st_size
            offset = max(0, size // PAGE_BYTES + rng.choice([-1, 0, 0, 0, 1])) * PAGE_BYTES
            data = rng.randbytes(8) * (rng.choice([800, PAGE_BYTES, PAGE_BYTES, 2 * PAGE_BYTES]) // 8)
            cut, chance = max(0, size - rng.randrange(3 * PAGE_BYTES)), rng.random()
            for file in table, plain:
                if chance < 0.2:
                    file.truncate(cut)
                else:
                    os.pwrite(file.fileno(), data, offset)
            if chance > 0.8:
                os.fsync(table.fileno())
    mounted.reopen()
    assert paths[0].read_bytes() == paths[1].read_bytes()


def _write_bulk_log(mounted, file):
    """Return what was written, in pieces of half a block."""
    content, before = (
        random.Random(1).randbytes(41 * PAGE_BYTES // 2),
        mounted.call(lambda: mounted.files.fast_writes),
    )
    for at in range(0, len(content), PAGE_BYTES // 2):
        file.write(content[at : at + PAGE_BYTES // 2])
    assert mounted.call(lambda: mounted.files.fast_writes) > before + 20
    return content


@pytest.fixture
def redo(mounted):
    (mounted.folder / "#innodb_redo").mkdir()
    return mounted.folder / "#innodb_redo/1"


def test_a_bulk_redo_log_is_committed_before_the_binary_log(mounted, redo):
    binlog = mounted.folder / "binlog.1"
    with _synced_file(redo, _PAGES[0]) as first, _synced_file(binlog, _PAGES[0]) as second:
        expected = [_PAGES[0] + _write_bulk_log(mounted, each) for each in (first, second)]
        os.fdatasync(second.fileno())
    mounted.crash()
    assert [redo.read_bytes(), binlog.read_bytes()] == expected


def test_the_background_flush_commits_the_whole_blocks_of_a_bulk_log(mounted, redo):
    with _synced_file(redo, _PAGES[0]) as file:
        content = _write_bulk_log(mounted, file)
        mounted.run(mounted.files.sync_all())
    mounted.crash()
    assert redo.read_bytes() == _PAGES[0] + content[: -PAGE_BYTES // 2]


def test_a_checkpoint_in_a_bulk_redo_log_is_committed_after_the_tables(mounted, redo):
    mounted.files.tree.order.indexes.built_below = 1
    path, changed = mounted.folder / "t.ibd", innodb_page(0, content=b"changed")
    with _synced_file(path, _PAGES[0]) as table, _synced_file(redo, _PAGES[0]) as log:
        os.pwrite(table.fileno(), changed, 0)
        _write_bulk_log(mounted, log)
        os.pwrite(log.fileno(), _PAGES[1], 0)
        os.fdatasync(log.fileno())
    mounted.crash()
    assert path.read_bytes() == changed


def test_a_bulk_redo_log_follows_a_table_write_that_has_ended_inside_a_block(mounted, redo):
    path, changed = mounted.folder / "t.ibd", b"x" * (PAGE_BYTES // 2)
    with _synced_file(path, _PAGES[0]) as table, _synced_file(redo, _PAGES[0]) as log:
        _write_bulk_log(mounted, log)
        os.pwrite(table.fileno(), changed, 0)
        log.write(_PAGES[1])
        mounted.run(mounted.files.sync_all())
    mounted.crash()
    assert path.read_bytes().startswith(changed)
