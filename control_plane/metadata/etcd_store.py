"""The store of several control planes: etcd. Only the leader writes.

    leader       the leader's name; the key ends with the leader's lease
    state/       changes with every write, and names that write; its revision is the store's revision
    state/KEY    what encoding.py describes

A write is one transaction with two conditions: `state/` has the expected revision, and `leader` is still ours.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Final, TypeVar

from control_plane.metadata.etcd_client import EtcdClient
from control_plane.metadata.store import Conflict
from launcher.etcd_folder import OPERATIONS_MAX, REQUEST_BYTES_MAX
from proto import etcd_pb2 as pb
from runtime.clock import Clock
from volume.errors import InvalidRequest, VolumeBusy
from volume.limits import MIB

T = TypeVar("T")

_LEADER: Final = b"leader"
_HEAD: Final = b"state/"
_ALL: Final = pb.KeyRange(key=_HEAD, range_end=b"state0")

_AGAIN_S: Final = 0.05
_PATIENCE_S: Final = 10.0
_WATCH_S: Final = 2.0
_BEATS_PER_LEASE: Final = 5
_HISTORY_BYTES_MAX: Final = 16 * MIB
"""etcd keeps every old value until it is told to compact them, and refuses writes at 2 GiB."""


class EtcdStore:
    def __init__(self, client: EtcdClient, clock: Clock) -> None:
        self.client: Final = client
        self.leader = ""
        """Who led at the last look."""
        self._clock = clock
        self._lease = 0
        self._elected_at = -1
        """The revision that made our key `leader`."""
        self._leads_until_s = 0.0
        self._leading: asyncio.Task[None] | None = None
        self._history_bytes = _HISTORY_BYTES_MAX  # the last leader may have left some
        self._in_doubt = False
        """Is a write still under way that nobody waits for?"""

    def leads(self) -> bool:
        return self._clock.monotonic() < self._leads_until_s

    async def read(self) -> tuple[dict[str, bytes], int]:
        while True:
            found = await self._insist(lambda: self.client.ask("KV/Range", _ALL, pb.RangeResponse))
            revision = next((each.mod_revision for each in found.kvs if each.key == _HEAD), 0)
            if not (self._in_doubt and self.leads()):
                return {
                    it.key[len(_HEAD) :].decode(): it.value for it in found.kvs if it.key != _HEAD
                }, revision
            with suppress(Conflict):
                await self.write({}, revision)  # after this one, the late write fails

    async def write(self, changed: Mapping[str, bytes | None], after: int) -> int:
        mark = secrets.token_hex(8).encode()
        request = self._transaction({**changed, "": mark}, after)
        if (size := request.ByteSize()) > REQUEST_BYTES_MAX - MIB or len(changed) >= OPERATIONS_MAX:
            raise InvalidRequest(f"write the metadata: {len(changed)} keys with {size} bytes are too many")
        if not self.leads():
            raise Conflict
        self._in_doubt = True
        done = await self._insist(lambda: self.client.ask("KV/Txn", request, pb.TxnResponse))
        self._in_doubt = False
        if done.succeeded:
            await self._compact_if_due(size, done.header.revision)
            return done.header.revision
        for head in done.responses[0].range.kvs:
            if head.value == mark:  # an earlier try has succeeded
                return head.mod_revision
        raise Conflict

    def _transaction(self, changed: Mapping[str, bytes | None], after: int) -> pb.TxnRequest:
        request = pb.TxnRequest()
        request.compare.add(target=pb.Compare.MOD, key=_HEAD, mod_revision=after)
        request.compare.add(target=pb.Compare.CREATE, key=_LEADER, create_revision=self._elected_at)
        for name, value in changed.items():
            if value is None:
                request.success.add(delete=pb.KeyRange(key=_HEAD + name.encode()))
            else:
                request.success.add(put=pb.PutRequest(key=_HEAD + name.encode(), value=value))
        request.failure.add(range=pb.KeyRange(key=_HEAD))
        return request

    async def _compact_if_due(self, written_bytes: int, revision: int) -> None:
        self._history_bytes += written_bytes
        if self._history_bytes > _HISTORY_BYTES_MAX:
            with suppress(VolumeBusy):  # the next write tries again
                await self.client.ask("KV/Compact", pb.CompactionRequest(revision=revision), pb.Empty)
                self._history_bytes = 0

    async def _insist(self, ask: Callable[[], Awaitable[T]]) -> T:
        """Repeat a request while etcd elects a leader of its own."""
        give_up_s = self._clock.monotonic() + _PATIENCE_S
        while True:
            try:
                return await ask()
            except VolumeBusy:
                if not self.leads() or self._clock.monotonic() > give_up_s:
                    raise
            await self._clock.sleep(_AGAIN_S)

    async def until_changed(self, known: int) -> None:
        while True:
            found = await self.client.ask("KV/Range", pb.KeyRange(key=_HEAD), pb.RangeResponse)
            if any(each.mod_revision > known for each in found.kvs):
                return
            await self.client.watch(_HEAD, found.header.revision, _WATCH_S)

    async def lead(self, name: str, ttl_s: int) -> asyncio.Future[None]:
        while True:
            try:
                found = await self.client.ask("KV/Range", pb.KeyRange(key=_LEADER), pb.RangeResponse, 1.0)
                self.leader = next((each.value.decode() for each in found.kvs), "")
                if self.leader:
                    await self.client.watch(_LEADER, found.header.revision, _WATCH_S)
                elif await self._stand_for_election(name, ttl_s):
                    self.leader, self._leading = name, asyncio.create_task(self._keep_leading(ttl_s))
                    return self._leading
            except VolumeBusy:
                self.leader = ""
                await self._clock.sleep(2 * _AGAIN_S)

    async def _stand_for_election(self, name: str, ttl_s: int) -> bool:
        sent_s = self._clock.monotonic()
        lease = await self.client.ask("Lease/LeaseGrant", pb.LeaseGrantRequest(ttl=ttl_s), pb.LeaseResponse)
        request = pb.TxnRequest()
        request.compare.add(target=pb.Compare.CREATE, key=_LEADER, create_revision=0)
        request.success.add(put=pb.PutRequest(key=_LEADER, value=name.encode(), lease=lease.id))
        done = await self.client.ask("KV/Txn", request, pb.TxnResponse)
        if done.succeeded:
            self._lease, self._elected_at = lease.id, done.header.revision
            self._leads_until_s = sent_s + lease.ttl
        return done.succeeded and self.leads()

    async def _keep_leading(self, ttl_s: int) -> None:
        """Beats overlap: on a busy machine a late answer still counts, and a lost one holds up no other."""
        beats: set[asyncio.Task[None]] = set()
        try:
            while self.leads():
                beats.add(beat := asyncio.create_task(self._beat(ttl_s)))
                beat.add_done_callback(beats.discard)
                await self._clock.sleep(ttl_s / _BEATS_PER_LEASE)
        finally:
            self._leads_until_s = 0.0
            for beat in beats:
                beat.cancel()

    async def _beat(self, ttl_s: int) -> None:
        """The lease counts from before the request, so it ends here before it ends in etcd. It never begins again."""
        sent_s = self._clock.monotonic()
        with suppress(VolumeBusy):
            left_s = await self.client.prolong(self._lease, ttl_s)
            if self.leads():
                self._leads_until_s = max(self._leads_until_s, sent_s + left_s) if left_s > 0 else 0.0

    async def close(self) -> None:
        """Another control plane can lead at once."""
        self._leads_until_s = 0.0
        if self._leading is not None:
            self._leading.cancel()
            await asyncio.wait([self._leading])
            with suppress(VolumeBusy):
                await self.client.ask("Lease/LeaseRevoke", pb.LeaseId(id=self._lease), pb.Empty, 0.5)
        await self.client.close()
