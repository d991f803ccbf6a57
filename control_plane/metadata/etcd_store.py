"""The metadata store for several control planes: etcd. Only the leader writes.

    leader       the leader's name; the key expires with the leader's lease
    state/       changes with every write, and identifies that write; its revision is the store's revision
    state/KEY    the values that encoding.py describes

A write is one transaction with two conditions: `state/` has the expected revision, and `leader` is still
ours.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar

from control_plane.metadata.etcd_client import EtcdClient
from control_plane.metadata.leader_lease import LeaderLease
from control_plane.metadata.store import Conflict
from launcher.etcd_files import OPERATIONS_MAX, REQUEST_BYTES_MAX
from proto import etcd_pb2 as pb
from runtime.clock import Clock
from volume.errors import InvalidRequest, VolumeBusy
from volume.limits import MIB

T = TypeVar("T")

_LEADER: Final = b"leader"
_PREFIX: Final = b"state/"
_END: Final = b"state0"
_PAGE_KEYS: Final = 256

_AGAIN_S: Final = 0.05
_TIMEOUT_S: Final = 10.0
_WATCH_S: Final = 2.0
_HISTORY_BYTES_MAX: Final = 16 * MIB
"""etcd keeps every old value until it is told to compact them, and refuses writes at 2 GiB."""


class EtcdStore:
    """The `Store` in etcd, including leader election."""

    def __init__(self, client: EtcdClient, clock: Clock) -> None:
        self.client: Final = client
        self.leader = ""
        """The leader's name at the last poll."""
        self._clock = clock
        self._lease_id = 0
        self._lease: LeaderLease | None = None
        self._elected_at = -1
        """The revision at which this control plane created the key `leader`."""
        self._leading: asyncio.Task[None] | None = None
        self._history_bytes = _HISTORY_BYTES_MAX  # the previous leader may have left uncompacted history
        self._in_doubt = False
        """Whether an abandoned write may still be in flight."""

    def leads(self) -> bool:
        return self._lease is not None and self._lease.is_valid()

    async def read(self) -> tuple[dict[str, bytes], int]:
        while True:
            found = await self._read_pages()
            revision = next((each.mod_revision for each in found if each.key == _PREFIX), 0)
            if not (self._in_doubt and self.leads()):
                return {
                    it.key[len(_PREFIX) :].decode(): it.value for it in found if it.key != _PREFIX
                }, revision
            with suppress(Conflict):
                await self.write({}, revision)  # this write makes the one in flight fail

    async def _read_pages(self) -> list[pb.KeyValue]:
        """All keys of the state, as of the revision of the first page."""
        request = pb.KeyRange(key=_PREFIX, range_end=_END, limit=_PAGE_KEYS)
        found: list[pb.KeyValue] = []
        while True:
            page = await self._retry(lambda: self.client.ask("KV/Range", request, pb.RangeResponse))
            found += page.kvs
            if not page.more:
                return found
            request.key, request.revision = found[-1].key + b"\0", request.revision or page.header.revision

    async def write(self, changed: Mapping[str, bytes | None], after: int) -> int:
        mark = secrets.token_hex(8).encode()
        request = self._transaction({**changed, "": mark}, after)
        if (size := request.ByteSize()) > REQUEST_BYTES_MAX - MIB or len(changed) >= OPERATIONS_MAX:
            raise InvalidRequest(f"write the metadata: {len(changed)} keys with {size} bytes are too many")
        if not self.leads():
            raise Conflict
        self._in_doubt = True
        done = await self._retry(lambda: self.client.ask("KV/Txn", request, pb.TxnResponse))
        self._in_doubt = False
        if done.succeeded:
            await self._compact_if_due(size, done.header.revision)
            return done.header.revision
        for head in done.responses[0].range.kvs:
            if head.value == mark:  # an earlier attempt has succeeded
                return head.mod_revision
        raise Conflict

    def _transaction(self, changed: Mapping[str, bytes | None], after: int) -> pb.TxnRequest:
        request = pb.TxnRequest()
        request.compare.add(target=pb.Compare.MOD, key=_PREFIX, mod_revision=after)
        request.compare.add(target=pb.Compare.CREATE, key=_LEADER, create_revision=self._elected_at)
        for name, value in changed.items():
            if value is None:
                request.success.add(delete=pb.KeyRange(key=_PREFIX + name.encode()))
            else:
                request.success.add(put=pb.PutRequest(key=_PREFIX + name.encode(), value=value))
        request.failure.add(range=pb.KeyRange(key=_PREFIX))
        return request

    async def _compact_if_due(self, written_bytes: int, revision: int) -> None:
        self._history_bytes += written_bytes
        if self._history_bytes > _HISTORY_BYTES_MAX:
            with suppress(VolumeBusy):  # the next write tries again
                await self.client.ask("KV/Compact", pb.CompactionRequest(revision=revision), pb.Empty)
                self._history_bytes = 0

    async def _retry(self, ask: Callable[[], Awaitable[T]]) -> T:
        """Retry a request while etcd elects its own leader."""
        deadline_s = self._clock.monotonic() + _TIMEOUT_S
        while True:
            try:
                return await ask()
            except VolumeBusy:
                if not self.leads() or self._clock.monotonic() > deadline_s:
                    raise
            await self._clock.sleep(_AGAIN_S)

    async def lead(self, name: str, ttl_s: int) -> asyncio.Future[None]:
        """Wait until this control plane leads. The returned future completes when it no longer does."""
        while True:
            try:
                found = await self.client.ask("KV/Range", pb.KeyRange(key=_LEADER), pb.RangeResponse, 1.0)
                self.leader = next((each.value.decode() for each in found.kvs), "")
                if self.leader:
                    await self.client.watch(_LEADER, found.header.revision, _WATCH_S)
                elif lease := await self._campaign(name, ttl_s):
                    self.leader, self._lease, self._leading = name, lease, asyncio.create_task(lease.hold())
                    return self._leading
            except VolumeBusy:
                self.leader = ""
                await self._clock.sleep(2 * _AGAIN_S)

    async def _campaign(self, name: str, ttl_s: int) -> LeaderLease | None:
        sent_s = self._clock.monotonic()
        lease = await self.client.ask("Lease/LeaseGrant", pb.LeaseGrantRequest(ttl=ttl_s), pb.LeaseResponse)
        request = pb.TxnRequest()
        request.compare.add(target=pb.Compare.CREATE, key=_LEADER, create_revision=0)
        request.success.add(put=pb.PutRequest(key=_LEADER, value=name.encode(), lease=lease.id))
        done = await self.client.ask("KV/Txn", request, pb.TxnResponse)
        if not done.succeeded:
            return None
        self._lease_id, self._elected_at = lease.id, done.header.revision
        held = LeaderLease(partial(self.client.renew, lease.id, ttl_s), lease.ttl, sent_s, self._clock)
        return held if held.is_valid() else None

    async def close(self) -> None:
        """Revoke the lease, so that another control plane can lead at once, and close the client."""
        if self._lease is not None:
            self._lease.end()
        if self._leading is not None:
            self._leading.cancel()
            await asyncio.wait([self._leading])
            with suppress(VolumeBusy):
                await self.client.ask("Lease/LeaseRevoke", pb.LeaseId(id=self._lease_id), pb.Empty, 0.5)
        await self.client.close()
