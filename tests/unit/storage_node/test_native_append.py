"""A storage node with its native fast path, on a real disk and real sockets. Writers run in threads of their own."""

import asyncio
import os
import random
import time
from contextlib import asynccontextmanager

import pytest
import uvloop

from proto import storage_pb2 as pb
from runtime.clock import RealClock
from runtime.encryption.ciphers import Key
from runtime.files.disk import RealDisk
from runtime.rpc.log_messages import encode_log
from runtime.rpc.socket_transport import SocketTransport
from runtime.tls.certificates import make_ca, make_key, make_request, sign
from runtime.tls.directory import Policy, Tls, write_identity, write_policy
from storage_node.encryption import disk_for
from storage_node.native_append import native_append
from storage_node.node import StorageNode
from storage_node.rpc.server import StorageService
from tests.harness.waiting import wait_until_async
from tests.unit.volume.quorum_model import quorum_set
from volume.errors import CorruptRecord, StaleEpoch
from volume.frame import encode_frame
from volume.ids import LSN_ZERO, Epoch, SegmentId
from volume.redo_record import RedoRecord, encode_record
from volume.timeline import Timeline
from volume_client.segment_calls import SegmentCalls

pytest.importorskip("native._core")

EPOCH, VOLUMES, GROUPS = Epoch(1), (1, 2), (0, 1)
MEMBERS = quorum_set("n b c d e f")


@pytest.fixture(autouse=True)
def any_disk_is_quick(monkeypatch):
    monkeypatch.setattr("runtime.files.disk.QUICK_SYNC_S", 60.0)


class NodeFixture:
    """The directory, keys and address of a storage node under test."""

    def __init__(self, folder, secure):
        self.folder, self.key, self.tls = folder, Key.random() if secure else None, None
        if secure:
            authority, key = make_ca("ours", time.time()), make_key()
            certificate = sign(authority, make_request(key), "m1", ["localhost"], time.time())
            write_identity(folder / "tls", authority.certificate, certificate, key)
            write_policy(folder / "tls", Policy())
            self.tls = Tls.load(folder / "tls")

    @asynccontextmanager
    async def node(self):
        disk, transport = disk_for(RealDisk(self.folder / "n"), self.key), SocketTransport(self.tls)
        node = StorageNode("n", "az1", disk, transport, RealClock(), random.Random(1), None, native_append())
        await node.open()
        for volume in VOLUMES:
            for group in GROUPS:
                await node.create_segment(volume, SegmentId(group, 0), MEMBERS)
                await node.host.segment(volume, group).install(Timeline(EPOCH), LSN_ZERO)
        server = await transport.serve("127.0.0.1:0", StorageService(node).handlers())
        self.address = server.address
        try:
            yield node
        finally:
            await server.stop()
            await node.stop()

    async def write(self, volume, work):
        async def connected():
            writer = Writer(self, volume)
            try:
                await writer.introduce()
                await work(writer)
            finally:
                writer.stream.cancel()
            return writer

        return await asyncio.to_thread(asyncio.run, connected())


class Writer:
    """A writer that sends frames over a real socket, and tracks their acknowledgements."""

    def __init__(self, site, volume):
        self.volume, self.ends = volume, dict.fromkeys(GROUPS, 0)
        self.frames = {group: [] for group in GROUPS}
        self.acknowledged = dict.fromkeys(GROUPS, 0)
        self.stream = SegmentCalls(SocketTransport(site.tls), volume, EPOCH).open_log(site.address)

    async def introduce(self):
        request = pb.AppendRequest(volume=self.volume, epoch=EPOCH, beat=1)
        for group in GROUPS:
            request.membership.add(group=group, epoch=MEMBERS.epoch)
        await self.stream.send(request.SerializeToString())

    def message(self, group, records=1):
        lsns = range(self.ends[group] + 1, self.ends[group] + 1 + records)
        encoded = [encode_record(RedoRecord(lsn, lsn - 1, 0, 1, 0, 0, os.urandom(30))) for lsn in lsns]
        self.ends[group] += records
        self.frames[group].append(encode_frame(self.volume, group, EPOCH, encoded, LSN_ZERO))
        return encode_log(self.volume, EPOCH, LSN_ZERO, self.frames[group][-1:])

    async def until_acknowledged(self):
        while any(self.acknowledged[group] < end for group, end in self.ends.items()):
            reply = pb.AppendReply.FromString(await self.stream.receive())
            self.acknowledged.update(zip(reply.group, reply.scl, strict=True))

    async def commit(self, count):
        for _ in range(count):
            await self.stream.send(self.message(0))
            await self.until_acknowledged()


@pytest.fixture(params=["plain", "TLS and encryption"])
def site(request, tmp_path):
    return NodeFixture(tmp_path, request.param != "plain")


def test_two_writers_mix_both_paths_and_the_log_is_read_back_whole(site):
    async def work(writer):
        rng = random.Random(writer.volume)
        for _ in range(120):
            for _ in range(rng.choice((1, 1, 1, 3))):
                records = rng.choice((1, 2, 5, 300)) if rng.random() < 0.98 else 1200
                await writer.stream.send(writer.message(rng.choice(GROUPS), records))
                if rng.random() < 0.1:
                    await writer.introduce()
            await writer.until_acknowledged()

    def check(node, writers):
        for writer in writers:
            for group, frames in writer.frames.items():
                segment = node.host.segment(writer.volume, group)
                assert segment.memory.frames == frames
                assert segment.memory.record_count == segment.chain.durable_scl == writer.ends[group]

    async def main():
        async with site.node() as node:
            writers = await asyncio.gather(*(site.write(volume, work) for volume in VOLUMES))
            assert 0 < node.fast_path.batches < node.host.batches
            check(node, writers)
        async with site.node() as node:
            check(node, writers)

    uvloop.run(main())


def test_a_corrupt_frame_is_refused_and_not_stored(site):
    async def work(writer):
        await writer.commit(20)
        message = bytearray(writer.message(0))
        message[-1] ^= 1
        await writer.stream.send(bytes(message))
        with pytest.raises(CorruptRecord):
            await writer.until_acknowledged()

    async def main():
        async with site.node() as node:
            writer = await site.write(1, work)
            assert node.fast_path.batches > 0
            assert node.host.segment(1, 0).memory.frames == writer.frames[0][:-1]

    uvloop.run(main())


def test_a_promise_interrupts_a_busy_writer(site):
    async def work(writer):
        with pytest.raises(StaleEpoch):
            await writer.commit(1_000_000)

    async def main():
        async with site.node() as node:
            writing, segment = asyncio.create_task(site.write(1, work)), node.host.segment(1, 0)
            await wait_until_async(lambda: node.fast_path.batches >= 20, interval_s=0.01)
            await segment.promise(Epoch(2))
            scl = segment.chain.scl
            assert (await writing).acknowledged[0] <= scl == segment.chain.scl

    uvloop.run(main())
