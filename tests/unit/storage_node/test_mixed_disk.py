"""A storage node with an encrypted volume beside an unencrypted one."""

import asyncio
import random
import shutil
from contextlib import asynccontextmanager

import pytest

from runtime.clock import RealClock
from runtime.encryption.cluster_key import CLUSTER_KEY_FILE, ClusterKey
from runtime.files.disk import RealDisk
from storage_node.encryption import disk_for
from storage_node.mixed_disk import require_encryption
from storage_node.node import StorageNode
from tests.unit.storage_node.single_node import EPOCH_ONE, MEMBERSHIP, NoTransport
from volume.errors import InvalidRequest
from volume.frame import encode_frame, read_header
from volume.ids import LSN_ZERO, SegmentId
from volume.page import ZERO_PAGE, pack_page
from volume.redo_record import FLAG_WHOLE_PAGE, RedoRecord, encode_record
from volume.timeline import Timeline

PLAIN, ENCRYPTED = 1, 2


def page_of(volume, lsn):
    """Return a page that does not compress, so that a file has its bytes."""
    return random.Random(1000 * volume + lsn).randbytes(len(ZERO_PAGE))


def files_with(folder, volume, lsn):
    text = page_of(volume, lsn)[100:132]
    return {each.parts[-2] for each in folder.rglob("*") if each.is_file() and text in each.read_bytes()}


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "data").mkdir()
    return tmp_path / "data"


@asynccontextmanager
async def opened(folder):
    disk = disk_for(RealDisk(folder / "n"), None, ClusterKey(folder / CLUSTER_KEY_FILE))
    node = StorageNode("n", "az1", disk, NoTransport(), RealClock(), random.Random(1))
    await node.open()
    try:
        yield node
    finally:
        await node.stop()


async def write(node, volume, lsn):
    record = RedoRecord(lsn, lsn - 1, 0, lsn, FLAG_WHOLE_PAGE, 0, pack_page(page_of(volume, lsn)))
    frame = encode_frame(volume, 0, EPOCH_ONE, [encode_record(record)], LSN_ZERO)
    await node.host.sync_segments(await node.append(volume, EPOCH_ONE, [(read_header(frame), frame)], lsn, 0))


async def fill(folder):
    """Give each volume a record in a layer, and one in the hot log. The key is created while the node runs."""
    async with opened(folder) as node:
        ClusterKey(folder / CLUSTER_KEY_FILE).ensure()
        await require_encryption(node.host.disk, ENCRYPTED)
        for volume in (ENCRYPTED, PLAIN):
            await node.create_segment(volume, SegmentId(0, 0), MEMBERSHIP)
            await node.host.segment(volume, 0).install(Timeline(EPOCH_ONE), LSN_ZERO)
            await write(node, volume, 1)
            await node.flusher.flush(node.host.segment(volume, 0))
        for volume in (ENCRYPTED, PLAIN):
            await write(node, volume, 2)


def ends_after_restart(folder):
    async def ends():
        async with opened(folder) as node:
            return {it.volume: it.chain.scl for it in node.host.segments.values() if it.failed is None}

    return asyncio.run(ends())


def test_only_the_encrypted_volume_is_unreadable_on_disk_and_both_survive_a_restart(folder):
    asyncio.run(fill(folder))
    assert "1-0" in files_with(folder, PLAIN, 1) and files_with(folder, PLAIN, 2) == {"hot"}
    assert files_with(folder, ENCRYPTED, 1) | files_with(folder, ENCRYPTED, 2) == set()
    assert ends_after_restart(folder) == {PLAIN: 2, ENCRYPTED: 2}
    shutil.rmtree(folder / "n/encrypted")
    assert ends_after_restart(folder) == {PLAIN: 2, ENCRYPTED: 2}


def test_a_node_without_the_key_changes_nothing(folder):
    asyncio.run(fill(folder))
    keys = folder.with_name("data-key")
    keys.rename(away := folder.with_name("away"))
    with pytest.raises(InvalidRequest, match="read the master key"):
        ends_after_restart(folder)
    away.rename(keys)
    assert ends_after_restart(folder) == {PLAIN: 2, ENCRYPTED: 2}


def test_the_other_volume_never_needs_the_key(folder):
    async def drop():
        await fill(folder)
        async with opened(folder) as node:
            await node.drop_volume(ENCRYPTED)

    asyncio.run(drop())
    shutil.rmtree(folder.with_name("data-key"))
    assert ends_after_restart(folder) == {PLAIN: 2}


def test_no_key_is_created_where_other_users_could_replace_it(folder):
    folder.with_name("data-key").mkdir()
    folder.with_name("data-key").chmod(0o777)
    with pytest.raises(InvalidRequest, match="other users can change"):
        ClusterKey(folder / CLUSTER_KEY_FILE).ensure()
