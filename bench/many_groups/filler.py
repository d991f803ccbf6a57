"""Adds groups to a stopped deployment by writing their files. A writer would need several syncs for each segment.

Each group beyond the database gets a layer with one page, and the rest of its pages only count as used.
"""

import os
from collections import defaultdict
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Final

from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.state.models.core import Group, segments_by_node
from control_plane.state.rules import change_volume
from control_plane.state.state import State
from control_plane.volumes.placement_rules import place
from db_instance.files.free_space import bitmap_page
from db_instance.files.pages import GROUP_PAGES, PAGE
from runtime.data_directory import DataDirectory
from runtime.files.disk import RealDisk
from storage_node.layers.layer_map import LayerMap
from storage_node.store.manifest import Manifest, ManifestFile, read_manifest
from volume.ids import LSN_ZERO, MAIN_VOLUME, Epoch, GroupId, Lsn, PageNumber, SegmentId, group_of
from volume.limits import MIB
from volume.page import checksum, pack_page
from volume.quorum_set import Member, QuorumSet
from volume.redo_record import FLAG_WHOLE_PAGE, RedoRecord, encode_record

SEGMENT_BYTES: Final = 16 * MIB
DATABASE_PAGES: Final = 2 * GROUP_PAGES

_Pages = dict[PageNumber, bytes]


class _UnsyncedDisk(RealDisk):
    """The benchmark syncs the whole file system before it measures."""

    async def replace(self, path: str, content: bytes) -> None:
        (self._root / path).write_bytes(content)

    async def sync_folder(self, folder: str) -> None:
        pass


async def add_groups(deployment: DataDirectory, count: int) -> None:
    """Give the volume of `main` this many groups."""
    metadata = Metadata(SqliteStore(deployment.data_dir("control") / "metadata.db"))
    old = (await metadata.state()).volume(MAIN_VOLUME)
    state = await metadata.change(_with_groups, count)
    await metadata.close()
    nodes, pages, disk = {it.id: it for it in state.nodes}, _pages_by_group(count), _UnsyncedDisk(Path("/"))

    def folder_of(node: str, group: int) -> str:
        return f"{deployment.data_dir(node)}/segments/{old.id}-{group}"

    first = read_manifest(disk, folder_of(old.groups[0].members[0].node, 0))
    for group in state.volume(MAIN_VOLUME).groups[len(old.groups) :]:
        members = (
            Member(it.slot, it.node, nodes[it.node].address, nodes[it.node].az) for it in group.members
        )
        like = first._replace(membership=QuorumSet(group.membership_epoch, tuple(members)))
        folders = [folder_of(each.node, group.id) for each in group.members]
        await _write_segments(disk, folders, group.id, pages[group.id], like)


def _with_groups(state: State, count: int) -> State:
    volume, load = state.volume(MAIN_VOLUME), segments_by_node(state.volumes())
    groups, fit = list(volume.groups), {node.id for node in state.nodes}
    while len(groups) < count:
        members = tuple(replace(each, created=True) for each in place(state.nodes, load, fit))
        groups.append(Group(GroupId(len(groups)), Epoch(1), members))
        load.update(member.node for member in members)
    return change_volume(state, volume.id, groups=tuple(groups))


async def _write_segments(
    disk: RealDisk, folders: list[str], group: GroupId, pages: _Pages, like: Manifest
) -> None:
    """Create a group's segments, which share one layer file. Its records reuse the volume's first LSNs."""
    for folder in folders:
        os.mkdir(folder)
    records, end, layers = {}, LSN_ZERO, LayerMap(disk, folders[0])
    for lsn, (page, content) in enumerate(pages.items(), like.timeline.skip(LSN_ZERO) + 1):
        record = RedoRecord(
            Lsn(lsn), end, LSN_ZERO, page, checksum(content), FLAG_WHOLE_PAGE, pack_page(content)
        )
        records[page], end = [encode_record(record)], record.lsn
    if records:
        with closing(layers.folder):
            await layers.write_delta(records, LSN_ZERO, end, like.timeline)
    like = like._replace(flushed_lsn=end, layers=layers.layers, known_vdl=max(like.known_vdl, end))
    for slot, folder in enumerate(folders):
        for info in layers.layers if slot else ():
            os.link(layers.folder.path(info.name), f"{folder}/{info.name}")
        await ManifestFile(disk, folder).write(like._replace(id=SegmentId(group, slot)))


def _pages_by_group(count: int) -> dict[GroupId, _Pages]:
    step, found = SEGMENT_BYTES // PAGE, defaultdict[GroupId, _Pages](dict)
    end = (count - 1) * step  # the last group is the spare one that a large volume keeps
    for page in map(PageNumber, range(DATABASE_PAGES + step // 2, end, step)):
        found[group_of(page, step)][page] = os.urandom(64).ljust(PAGE)
    for first in range(DATABASE_PAGES, end, GROUP_PAGES):
        page, used = bitmap_page(first // GROUP_PAGES), (1 << min(GROUP_PAGES, end - first)) - 1
        # Bit 3 is clear while the free pages are empty.
        found[group_of(page, step)][page] = (used & ~8).to_bytes(PAGE, "little")
    return found
