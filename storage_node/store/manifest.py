"""A segment's manifest, and its file format: one line of JSON, and one line with the crc32c of the first."""

import asyncio
import errno
import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Any, Final, NamedTuple

from runtime.files.disk import TEMPORARY_SUFFIX, Disk, UncachedFile
from storage_node.layers.coverage import LayerInfo
from storage_node.layers.remote import RemoteLayer
from volume.errors import CorruptRecord, SegmentFailed, UnknownFormat, VolumeError
from volume.ids import LSN_ZERO, Epoch, Lsn, SegmentId, VolumeId
from volume.page import checksum, extend_checksum
from volume.quorum import SLOTS
from volume.quorum_set import Member, QuorumSet
from volume.timeline import EMPTY_TIMELINE, Timeline
from volume.typed_json import as_json, typed

MANIFEST: Final = "manifest"
"""The file's name in the segment's directory. A directory without a manifest holds no segment."""

MANIFEST_FORMAT: Final = 6
"""In format 5, a member has one slot; it is still written where that suffices. Format 4 also cannot say that a segment
has yet to copy its history, and format 3 lists no remote layers."""

_OLDEST_FORMAT: Final = 3
"""Format 2 had layers whose changes were encoded as an XOR."""

_LAYERS_PER_STEP: Final = 1024


class Manifest(NamedTuple):
    """The durable state of a segment, apart from its log in the hot log."""

    volume: VolumeId
    id: SegmentId
    membership: QuorumSet
    promised: Epoch
    timeline: Timeline
    known_vdl: Lsn
    flushed_lsn: Lsn
    retained_from: Lsn
    kept_points: frozenset[Lsn]
    inherited_end: Lsn
    layers: tuple[LayerInfo, ...]
    remote: Mapping[str, RemoteLayer]
    lacks_history: bool = False


class ManifestFile:
    """Writes and verifies the manifest of one segment, and knows what is durable."""

    def __init__(self, disk: Disk, folder: str) -> None:
        self.saved: Manifest | None = None
        self.released_lsn = LSN_ZERO
        """The `flushed_lsn` on disk. The hot log need not retain log up to it."""
        self.timeline_epoch = EMPTY_TIMELINE.epoch
        """The epoch of the timeline on disk, in the manifest or the epoch file."""
        self._checksum: int | None = None
        """That of the file which holds `saved`, once it is known."""
        self._disk = disk
        self._folder = folder

    async def write(self, manifest: Manifest) -> None:
        """Replace the manifest atomically and durably. Raises OSError."""
        parts = [json.dumps(_encode(manifest)).removesuffix("}").encode() + b', "layers": [']
        crc = checksum(parts[0])
        for at in range(0, len(manifest.layers), _LAYERS_PER_STEP):
            if at:
                await asyncio.sleep(0)
            parts.append((b", " if at else b"") + _encode_layers(manifest.layers[at : at + _LAYERS_PER_STEP]))
            crc = extend_checksum(crc, parts[-1])
        crc = extend_checksum(crc, b"]}")
        await self._disk.replace(f"{self._folder}/{MANIFEST}", b"".join([*parts, b"]}\n%08x\n" % crc]))
        self.on_durable(manifest, crc)

    def on_durable(self, manifest: Manifest, crc: int | None = None) -> None:
        self._checksum = crc
        self.saved, self.released_lsn = manifest, manifest.flushed_lsn
        self.timeline_epoch = max(self.timeline_epoch, manifest.timeline.epoch)

    def problem(self) -> str:
        """Return what is wrong with the file on disk, or "" if it holds what was written."""
        if self.saved is None:
            return ""
        try:
            line = _read_line(self._disk, self._folder, uncached=True)
            if checksum(line) == self._checksum:
                return ""
            found = _parse(line, self._folder)
        except (VolumeError, OSError) as error:
            return str(error)
        fields = _encode(found) | {"layers": found.layers}
        expected = _encode(self.saved) | {"layers": self.saved.layers}
        wrong = [name for name, value in expected.items() if value != fields.get(name)]
        if wrong:
            return f"open {self._folder}/manifest: {', '.join(wrong)} as it was before"
        self._checksum = checksum(line)
        return ""


def read_manifest(disk: Disk, folder: str) -> Manifest:
    """Read the manifest. Raises CorruptRecord, UnknownFormat, OSError."""
    return _parse(_read_line(disk, folder), folder)


def _read_line(disk: Disk, folder: str, *, uncached: bool = False) -> bytes:
    """Read and verify the manifest's JSON, with `uncached` from the disk itself."""
    file = disk.open(f"{folder}/{MANIFEST}")
    try:
        data = (UncachedFile(file) if uncached else file).read(0, file.size)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        raise CorruptRecord(f"open {folder}/manifest: {error}") from None
    finally:
        file.close()
    line, _, rest = data.partition(b"\n")
    if rest != b"%08x\n" % checksum(line):
        raise CorruptRecord(f"open {folder}/manifest: checksum differs")
    return line


def _parse(line: bytes, folder: str) -> Manifest:
    fields: dict[str, Any] = json.loads(line)
    if fields["format"] not in range(_OLDEST_FORMAT, MANIFEST_FORMAT + 1):
        raise UnknownFormat(
            f"open {folder}/manifest: format {fields['format']}, this release knows {MANIFEST_FORMAT}"
        )
    return _decode(fields)


def _encode_layers(layers: Sequence[LayerInfo]) -> bytes:
    """Return the layers as JSON objects. Each flush writes all of them, and `json` takes several times as long."""
    return ", ".join(
        [
            f'{{"name": {json.dumps(it.name)}, "kind": "{it.kind}", "lsn_from": {it.lsn_from}, "lsn_to": {it.lsn_to}, '
            f'"page_count": {it.page_count}, "size_bytes": {it.size_bytes}, "crc": {it.crc}, '
            f'"commit_lsn": {it.commit_lsn}, "commit_us": {it.commit_us}, "emptied": {it.emptied}}}'
            for it in layers
        ]
    ).encode()


def _encode(manifest: Manifest) -> dict[str, Any]:
    """Return all fields but the layers."""
    return {
        "format": MANIFEST_FORMAT if has_more_slots(manifest.membership) else 5,
        "volume": manifest.volume,
        "group": manifest.id.group,
        "slot": manifest.id.slot,
        "membership_epoch": manifest.membership.epoch,
        "peers": encode_members(manifest.membership),
        "promised": manifest.promised,
        "timeline": manifest.timeline.encode().hex(),
        "known_vdl": manifest.known_vdl,
        "flushed_lsn": manifest.flushed_lsn,
        "retained_from": manifest.retained_from,
        "kept_points": sorted(manifest.kept_points),
        "inherited_end": manifest.inherited_end,
        **({"remote": json.loads(as_json(manifest.remote))} if manifest.remote else {}),
        **({"lacks_history": True} if manifest.lacks_history else {}),
    }


def _decode(fields: dict[str, Any]) -> Manifest:
    return Manifest(
        volume=fields["volume"],
        id=SegmentId(fields["group"], fields["slot"]),
        membership=decode_membership(fields["membership_epoch"], fields["peers"]),
        promised=fields["promised"],
        timeline=_decode_timeline(fields["timeline"]),
        known_vdl=fields["known_vdl"],
        flushed_lsn=fields["flushed_lsn"],
        retained_from=fields["retained_from"],
        kept_points=frozenset(fields["kept_points"]),
        inherited_end=fields["inherited_end"],
        layers=tuple(LayerInfo(**each) for each in fields["layers"]),
        remote={name: typed(RemoteLayer, source) for name, source in fields.get("remote", {}).items()},
        lacks_history=fields.get("lacks_history", False),
    )


def has_more_slots(membership: QuorumSet) -> bool:
    return any(it.more_slots for it in membership.members)


def encode_members(membership: QuorumSet) -> list[list[object]]:
    return [[it.slot, it.node, it.address, it.az, it.filling, *it.more_slots] for it in membership.members]


def decode_membership(epoch: int, members: list[list[object]]) -> QuorumSet:
    return _shared_membership(epoch, tuple(map(tuple, members)))


@lru_cache(maxsize=1024)
def _shared_membership(epoch: int, members: tuple[tuple[Any, ...], ...]) -> QuorumSet:
    """Return one object for equal memberships, which most segments of a node have."""
    found = [
        Member(slot, node, address, az, fills, tuple(more))
        for slot, node, address, az, fills, *more in members
    ]
    if len(found) == 1 and not found[0].more_slots:  # until format 5, a group with one copy had one slot
        found = [replace(found[0], more_slots=tuple(range(1, SLOTS)))]
    return QuorumSet(epoch, tuple(found))


@lru_cache(maxsize=64)
def _decode_timeline(text: str) -> Timeline:
    return Timeline.decode(bytes.fromhex(text))


async def clear_folder(disk: Disk, folder: str) -> None:
    """Remove a segment's files and its directory. Raises SegmentFailed.

    The manifest is removed first, because a directory without one holds no segment.
    """
    try:
        if disk.exists(f"{folder}/{MANIFEST}"):
            disk.remove(f"{folder}/{MANIFEST}")
            await disk.sync_folder(folder)
        for name in disk.list(folder):
            if name.endswith(".layer") or name == MANIFEST + TEMPORARY_SUFFIX:
                disk.remove(f"{folder}/{name}")
        disk.remove_folder(folder)
    except OSError as error:
        raise SegmentFailed(f"clear {folder}: {error}") from None
