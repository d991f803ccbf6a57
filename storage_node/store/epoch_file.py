"""The file `epochs`: each volume's promised epoch and timeline, for all its segments on this node.

One write of it replaces a write of each segment's manifest. A segment has the newer promise and the newer timeline of
both files. docs/internals/failover.md explains why that is safe.

The file holds two equal copies (two_copies.py), because all segments depend on it.

Older releases would ignore the file, and so forget promises. They refuse a directory whose file `node` has more than
the node's name, so that file gets a second line before anything relies on `epochs`.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from runtime.files.disk import Disk
from storage_node.store.two_copies import decode_either, encode_twice
from volume.errors import CorruptRecord, UnknownFormat
from volume.ids import LSN_ZERO, Epoch, Lsn, VolumeId
from volume.timeline import EMPTY_TIMELINE, Timeline

EPOCHS_FORMAT: Final = 2
"""Format 2 has the fields of format 1. It makes releases that know no deferred segments refuse the directory."""

_FIRST_FORMAT: Final = 1

_EPOCHS: Final = "epochs"
_NODE: Final = "node"
_GUARD: Final = b"a newer release of Sixfold, which keeps promises in the file epochs\n"
"""Older releases print this after "the directory belongs to"."""


class VolumeEpochs(NamedTuple):
    """What all segments of a volume on this node obey. No field ever decreases."""

    promised: Epoch = EMPTY_TIMELINE.epoch
    timeline: Timeline = EMPTY_TIMELINE
    known_vdl: Lsn = LSN_ZERO
    """The VDL that came with the timeline. It is not valid in an older one."""


NO_EPOCHS: Final = VolumeEpochs()


class EpochFile:
    """The files `epochs` and `node`. Memory never holds an epoch that is not durable."""

    def __init__(self, disk: Disk, node: str, hosts: Callable[[VolumeId], object]) -> None:
        """`hosts` tells whether the node has loaded a segment of a volume."""
        self._disk = disk
        self._node = node
        self._hosts = hosts
        self._name = f"sixfold storage node {node}\n".encode()
        self._volumes: dict[VolumeId, VolumeEpochs] = {}
        self._contents: dict[str, bytes] = {}
        """What each file holds."""
        self._lock = asyncio.Lock()

    def of(self, volume: VolumeId) -> VolumeEpochs:
        return self._volumes.get(volume, NO_EPOCHS)

    async def open(self) -> None:
        """Claim the directory, and load the epochs. Raises CorruptRecord, UnknownFormat, OSError."""
        disk = self._disk
        self._contents = {path: disk.read_all(path) for path in (_NODE, _EPOCHS) if disk.exists(path)}
        if (name := self._contents.get(_NODE, self._name)) not in (self._name, self._name + _GUARD):
            owner = name.removesuffix(_GUARD).decode(errors="replace").strip()
            raise CorruptRecord(f"open node {self._node}: the directory belongs to {owner!r}")
        if _EPOCHS in self._contents or name != self._name:
            format, self._volumes = _decode(self._contents.get(_EPOCHS, b""), self._node)
            self._contents[_EPOCHS] = _encode(self._volumes, format)
            await disk.sync_folder("")  # a process that was killed may not have made its rename durable
            name = self._name + _GUARD
        await self._write(_NODE, name)

    async def store(self, volume: VolumeId, new: VolumeEpochs) -> None:
        """Durably adopt the promise and the timeline, each if it is newer. Do not cancel this. Raises OSError."""
        async with self._lock:
            old = self.of(volume)
            newer = new if new.timeline.epoch > old.timeline.epoch else old
            merged = newer._replace(promised=max(old.promised, new.promised, newer.timeline.epoch))
            if merged != old:
                self._forget_dropped_volumes()
                await self._write(_EPOCHS, _encode(self._volumes | {volume: merged}))
                await self._write(_NODE, self._name + _GUARD)
                self._volumes[volume] = merged

    async def allow_deferred(self) -> None:
        """Make older releases refuse the directory. They would lose deferred segments. Do not cancel this. Raises OSError."""
        async with self._lock:
            await self._write(_EPOCHS, _encode(self._volumes))
            await self._write(_NODE, self._name + _GUARD)

    def _forget_dropped_volumes(self) -> None:
        """A volume stays while it has a directory: a manifest that could not be read may be readable at the next start."""
        if not all(map(self._hosts, self._volumes)):
            present = {name.partition("-")[0] for name in self._disk.list("segments")}
            self._volumes = {
                id: epochs for id, epochs in self._volumes.items() if str(id) in present or self._hosts(id)
            }

    async def _write(self, path: str, content: bytes) -> None:
        if self._contents.get(path) != content:
            self._contents.pop(path, None)  # after an error, it is unknown
            await self._disk.replace(path, content)
            self._contents[path] = content

    async def check(self, repair: Callable[[str, Awaitable[None]], Awaitable[None]]) -> None:
        """Verify both files. Pass each problem and its corrective write to `repair`, which awaits it."""
        async with self._lock:
            for path, content in self._contents.items():
                wrong = "it does not name this node" if path == _NODE else "it differs from what was written"
                try:
                    problem = "" if self._disk.read_all(path) == content else wrong
                except OSError as error:
                    problem = str(error)
                if problem:
                    await repair(f"file {path}: {problem}", self._disk.replace(path, content))


def _encode(volumes: dict[VolumeId, VolumeEpochs], format: int = EPOCHS_FORMAT) -> bytes:
    entries = [[id, it.promised, it.timeline.encode().hex(), it.known_vdl] for id, it in volumes.items()]
    return encode_twice({"format": format, "volumes": entries})


def _decode(data: bytes, node: str) -> tuple[int, dict[VolumeId, VolumeEpochs]]:
    if (fields := decode_either(data)) is None:
        raise CorruptRecord(
            f"open node {node}: the file {_EPOCHS} is missing or damaged, so the node would forget its promises;"
            " start it with an empty directory, and its peers fill it again; with one copy, restore a backup instead"
        )
    if not _FIRST_FORMAT <= fields["format"] <= EPOCHS_FORMAT:
        raise UnknownFormat(f"open {_EPOCHS}: format {fields['format']}, this release knows {EPOCHS_FORMAT}")
    return fields["format"], {
        id: VolumeEpochs(promised, Timeline.decode(bytes.fromhex(timeline)), vdl)
        for id, promised, timeline, vdl in fields["volumes"]
    }
