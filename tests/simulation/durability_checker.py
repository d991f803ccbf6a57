"""A black-box durability checker, which knows nothing of writers or segments and inspects only the disks.

It sees every frame that a sync makes durable. It reads layers when a record seems to be missing, because a
segment may have copied them whole from a peer. So it can check each acknowledgement: every LSN up to the
commit is on the disks of four slots, and is the same record on all of them.
"""

from collections.abc import Callable, Iterator, Mapping

from runtime.encryption.ciphers import Key
from runtime.encryption.encrypted_disk import EncryptedDisk
from storage_node.layers.layer_file import KIND_DELTA, LayerReader
from tests.simulation.sim_disk import SimDisk
from volume.errors import VolumeError
from volume.frame import MAGIC_BYTES, check_frame, frame_records, read_header
from volume.ids import GroupId, Lsn
from volume.page import checksum
from volume.redo_record import COMMIT_STAMP, FLAG_WHOLE_PAGE, RedoRecord, encode_record, iter_records


class DurabilityChecker:
    """The record of which LSNs are durable on which disks."""

    def __init__(self, key: Key | None = None) -> None:
        self.bulk_files: set[tuple[str, str]] = set()
        """The bulk files that were synced, each with its node."""
        self._key = key
        self._disks: dict[str, SimDisk] = {}
        self._holders: dict[Lsn, set[str]] = {}
        """The nodes on whose disk each LSN is or has been durable."""
        self._digest: dict[Lsn, int] = {}
        self._group: dict[Lsn, GroupId] = {}
        self._frames: dict[bytes, list[Lsn]] = {}
        """The content of each frame seen so far. A frame is on six disks, but is decoded only once."""

    def attach(self, node: str, disk: SimDisk) -> None:
        """Watch the node's disk from now on, including what survived the last power cut."""

        def on_durable(path: str, data: bytes) -> None:
            if ".bulk." in path:
                self.bulk_files.add((node, path))
            for frame, group in _frames_in(data):
                self._note_frame(node, group, frame)

        self._disks[node] = disk
        disk.on_durable = on_durable
        durable = disk.durable_copy()
        for path in durable.paths():
            on_durable(path, durable.content(durable.read_all(path)))

    def _note_frame(self, node: str, group: GroupId, frame: bytes) -> None:
        known = self._frames.get(frame)
        if known is None:
            records = frame_records(frame)
            for record in records:
                self._note(node, group, record)
            self._frames[frame] = [record.lsn for record in records]
            return
        for lsn in known:
            self._holders[lsn].add(node)

    def _note(self, node: str, group: GroupId, record: RedoRecord) -> None:
        # A node may store the whole page instead of the change; the result is the same.
        stamp = record.payload[: COMMIT_STAMP.size] if record.is_cpl else b""
        same = record._replace(flags=record.flags & ~FLAG_WHOLE_PAGE, payload=stamp)
        lsn, digest = record.lsn, checksum(encode_record(same))
        self._holders.setdefault(lsn, set()).add(node)
        self._group[lsn] = group
        known = self._digest.setdefault(lsn, digest)
        assert known == digest, f"two records carry lsn {lsn}; the second is on {node}'s disk"

    def missing(self, after: Lsn, up_to: Lsn, members: Mapping[GroupId, list[str]]) -> list[tuple[Lsn, int]]:
        """Return the LSNs in (after, up_to] that the voters of fewer than four slots have on disk, each
        with its count. `members` has a node for each slot. If a group's members are unknown, every disk counts.
        """
        if self._too_few(after, up_to, members):
            for node, disk in self._disks.items():
                self._read_layers(node, disk.durable_copy())
        return self._too_few(after, up_to, members)

    def too_few_of_what_counts(
        self, up_to: Lsn, counts: Callable[[Lsn], bool], members: Mapping[GroupId, list[str]]
    ) -> list[tuple[Lsn, int]]:
        """Return the valid records that some disk has had, but fewer than four members' disks."""

        def found() -> list[tuple[Lsn, int]]:
            known = [
                (lsn, sum(map(nodes.__contains__, members.get(self._group[lsn], nodes))))
                for lsn, nodes in self._holders.items()
                if lsn <= up_to
            ]
            return [(lsn, copies) for lsn, copies in known if copies < 4 and counts(lsn)]

        if found():
            for node, disk in self._disks.items():
                self._read_layers(node, disk.durable_copy())
        return found()

    def lacking(self, node: str, group: GroupId, up_to: Lsn, counts: Callable[[Lsn], bool]) -> list[Lsn]:
        """Return the group's valid records up to an LSN that have never been on this node's disk."""

        def found() -> list[Lsn]:
            return [
                lsn
                for lsn, holders in self._holders.items()
                if lsn <= up_to and self._group[lsn] == group and node not in holders and counts(lsn)
            ]

        if found():
            self._read_layers(node, self._disks[node].durable_copy())
        return found()

    def _too_few(self, after: Lsn, up_to: Lsn, members: Mapping[GroupId, list[str]]) -> list[tuple[Lsn, int]]:
        found = []
        for lsn in map(Lsn, range(after + 1, up_to + 1)):
            holders = self._holders.get(lsn, set())
            votes = sum(map(holders.__contains__, members.get(self._group.get(lsn), holders)))
            if votes < 4:
                found.append((lsn, votes))
        return found

    def _read_layers(self, node: str, disk: SimDisk) -> None:
        files = EncryptedDisk(disk, self._key) if self._key else disk
        for path in disk.paths():
            if not path.endswith(".layer"):
                continue
            group = GroupId(int(path.split("/")[1].partition("-")[2]))
            try:
                self._read_layer(node, group, LayerReader(files.open(path), path))
            except VolumeError:
                continue  # it is still being written

    def _read_layer(self, node: str, group: GroupId, reader: LayerReader) -> None:
        if reader.kind == KIND_DELTA:
            for entry in reader.entries():
                for record in iter_records(reader.blob(entry)):
                    self._note(node, group, record)
            return
        # An image contains the result of all records in its range.
        for lsn, owner in self._group.items():
            if owner == group and reader.lsn_from < lsn <= reader.lsn_to:
                self._holders[lsn].add(node)


def _frames_in(data: bytes) -> Iterator[tuple[bytes, GroupId]]:
    at = data.find(MAGIC_BYTES)
    while at >= 0:
        try:
            header = read_header(data, at)
            frame = data[at : at + header.size]
            check_frame(frame)
        except VolumeError:
            at = data.find(MAGIC_BYTES, at + 1)
            continue
        yield frame, header.group
        at = data.find(MAGIC_BYTES, at + len(frame))
