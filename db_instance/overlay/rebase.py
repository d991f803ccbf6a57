"""Moves a reader's files to a newer read snapshot while its engine runs, and so shrinks its overlay.

Only the content of *shared* files (`FileNames.is_shared`) comes from the new snapshot. Reader and writer change those
by the same log, and a checkpoint syncs them. Everything else, such as names, sizes and the engine's log, is copied to
the overlay once and stays the reader's own.

The caller (roles/rebasing.py) ensures two things:

1. The snapshot has a checkpoint that began after the last change that the overlay had at its mark. So for each block
   that was not written since the mark, the snapshot has the reader's version or a later one.
2. The engine has replayed all log that the snapshot has. So if the snapshot's version is later, the engine has it in
   its buffers, and does not read the block.

The writer's version may still differ in bits that no log describes. The kernel caches the pages of a block
separately, and halves of two versions would fail the engine's checksum. So the blocks that may differ leave the
kernel's cache before the exchange (differences.py), and each block that is read meanwhile stays in the overlay.
"""

import asyncio
import marshal
import os
import stat
import sys
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from db_instance.errors import EngineError
from db_instance.files import ROOT, Entry, FileSystem
from db_instance.files.extents import Extent, Extents
from db_instance.files.file_names import Purpose
from db_instance.files.free_space import bitmap_page, free_runs, used_bits
from db_instance.files.pages import GROUP_PAGES, PAGE
from db_instance.overlay import evict
from db_instance.overlay.differences import Differences
from db_instance.overlay.evict import FileParts
from db_instance.overlay.shared import SharedPages, common_runs
from db_instance.overlay.store import LocalOverlay
from db_instance.volume_io.local_pages import LocalPages
from db_instance.volume_io.volume_files import VolumeFiles
from runtime.clock import Clock
from volume.ids import PageNumber
from volume_client.view import ReadSnapshot

_FILES_AT_ONCE: Final = 64
_PORTION_PAGES: Final = 1024
_METADATA_PAGES_MAX: Final = 16_384

Evict = Callable[[FileParts], Awaitable[None]]
"""Syncs these files, and drops the parts from every cache above the file system. Raises EngineError."""


class _SharedFile(NamedTuple):
    """A shared file of the reader, with its inode and that of its directory."""

    path: bytes
    ino: int
    parent: int


class _SnapshotMetadata(LocalOverlay):
    """Reads a snapshot's inodes and directories, and records them. Each file would cost each rebase a random read."""

    def __init__(self, snapshot: ReadSnapshot, known: Mapping[PageNumber, bytes]) -> None:
        super().__init__(snapshot, Path())  # it is only read, and so creates no file
        self._known = known
        self.used: Final[dict[PageNumber, bytes]] = {}

    def get(self, page: PageNumber) -> bytes | None:
        data = self._known[page] if page in self._known else super().get(page)
        return None if data is None else self._use(page, data)

    async def read(self, pages: Sequence[PageNumber]) -> list[bytes]:
        return list(map(self._use, pages, await super().read(pages)))

    def _use(self, page: PageNumber, data: bytes) -> bytes:
        if page not in self.used and len(self.used) < _METADATA_PAGES_MAX:
            self.used[page] = data.rstrip(b"\0")
        return data.ljust(PAGE, b"\0")


async def rebase(
    files: VolumeFiles,
    overlay: LocalOverlay,
    snapshot: ReadSnapshot,
    evict: Evict,
    clock: Clock,
    changed: Collection[PageNumber] | None = None,
) -> int:
    """Put this snapshot below the overlay of these files, and return the number of shared files.

    `changed` are the pages that may differ between the two snapshots; None stands for all.
    After an error, the overlay has one snapshot or the other.
    """
    tree = files.tree
    known = overlay.snapshot_metadata
    base = _SnapshotMetadata(
        snapshot, {} if changed is None else {page: known[page] for page in known if page not in changed}
    )
    other = VolumeFiles(base, clock, LocalPages(Path()), tree.file_names)
    shared_files, runs = await _find_shared(files, ROOT, b""), list[Extent]()
    differences, stale = overlay.differences(changed), FileParts()
    for at in range(0, len(shared_files), _FILES_AT_ONCE):
        portion = shared_files[at : at + _FILES_AT_ONCE]
        compared = await asyncio.gather(*(_compare(each.path, files, other, differences) for each in portion))
        for each, (found, parts) in zip(portion, compared, strict=True):
            runs += found
            stale[each.path] = parts
    shared = SharedPages(runs, tree.file_names.block_bytes // PAGE)
    await _copy_unshared(files, overlay, shared)
    with overlay.keeping_reads(shared):
        await evict(
            {it.path: stale[it.path] for it in shared_files if stale[it.path] and _may_be_cached(tree, it)}
        )
        await overlay.exchange(snapshot, shared, base.used)
    return len(shared_files)


async def evict_from_kernel(mount: Path, stale: FileParts) -> None:
    """An `Evict` for the files below a mount point."""
    program = await asyncio.create_subprocess_exec(
        sys.executable,
        "-I",
        "-S",
        evict.__file__,
        stdin=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    _, errors = await program.communicate(
        marshal.dumps({os.fsencode(mount) + b"/" + path: parts for path, parts in stale.items()})
    )
    if program.returncode:
        reason = errors.decode(errors="replace").strip().rpartition("\n")[2]
        raise EngineError(f"cannot drop the reader's files from the kernel's page cache: {reason}")


def _may_be_cached(tree: FileSystem, file: _SharedFile) -> bool:
    """In a directory of tables, a file has that purpose from the moment at which a program uses its name."""
    return tree.purpose_of(file.ino) is Purpose.TABLE or tree.purpose_of(file.parent) is not Purpose.TABLE


def _find(tree: FileSystem, path: bytes) -> int | None:
    """Return the inode with this path now. A number from an earlier step may belong to another file by then."""
    ino: int | None = ROOT
    for name in filter(None, path.split(b"/")):
        if ino is not None:
            ino = tree.names.find(ino, name) if stat.S_ISDIR(tree.attributes(ino).mode) else None
    return ino


def _entries(tree: FileSystem, path: bytes) -> list[Entry]:
    ino = _find(tree, path)
    return tree.names.entries(ino) if ino and stat.S_ISDIR(tree.attributes(ino).mode) else []


async def _find_shared(files: VolumeFiles, ino: int, folder: bytes) -> list[_SharedFile]:
    is_shared, found = files.tree.file_names.is_shared, []
    assert is_shared is not None
    for entry in await files.call(_entries, files.tree, folder):
        if stat.S_ISDIR(entry.mode):
            found += await _find_shared(files, entry.ino, folder + entry.name + b"/")
        elif stat.S_ISREG(entry.mode) and is_shared(folder + entry.name):
            found.append(_SharedFile(folder + entry.name, entry.ino, ino))
    await asyncio.sleep(0)
    return found


def _extents(tree: FileSystem, path: bytes) -> Extents:
    ino = _find(tree, path)
    return tree.extents_of(ino) if ino else Extents()


async def _compare(
    path: bytes, files: VolumeFiles, other: VolumeFiles, differences: Differences
) -> tuple[list[Extent], list[tuple[int, int]]]:
    """Return the runs that a file shares with the new snapshot, and its parts whose bytes may differ there."""
    theirs = await other.call(_extents, other.tree, path)
    own, block_bytes = await files.call(_extents, files.tree, path), files.tree.file_names.block_bytes
    runs = list(common_runs(own, theirs, block_bytes // PAGE))
    return runs, list(set(differences.in_file(own, SharedPages(runs), block_bytes)))


async def _copy_unshared(files: VolumeFiles, overlay: LocalOverlay, shared: SharedPages) -> None:
    """Copy every used page that is not shared to the overlay. A page that is allocated later is written there."""
    await files.sync_all()  # or the pages of a table that was just dropped would count as used
    unneeded = SharedPages([] if overlay.exchanges else await _recycled_runs(files))
    for group in range(overlay.size_pages // GROUP_PAGES + 1):
        (bitmap,) = await overlay.read([bitmap_page(group)])
        pages = [
            PageNumber(page)
            for used in _used_runs(group, bitmap)
            for part, in_snapshot in shared.split(used)
            if not in_snapshot
            for page in part
            if not unneeded.find(page)
        ]
        for at in range(0, len(pages), _PORTION_PAGES):
            await overlay.copy_up(pages[at : at + _PORTION_PAGES])
            await asyncio.sleep(0)


async def _recycled_runs(files: VolumeFiles) -> list[Extent]:
    """Find the log files that the writer had kept for reuse. Their old content may turn into zeros."""
    tree, folder = files.tree, b"/".join(files.tree.file_names.recycled_in)

    def runs_of(name: bytes) -> list[Extent]:
        ino = _find(tree, folder + b"/" + name)
        if not ino or not stat.S_ISREG((file := tree.attributes(ino)).mode):
            return []
        is_recycled = tree.file_names.is_recycled(name, file.size, tree.read(ino, 0, PAGE))
        return [Extent(page, page, length) for _, (page, length) in tree.extents_of(ino) if is_recycled]

    entries = await files.call(_entries, tree, folder) if folder else []
    return [run for each in entries for run in await files.call(runs_of, each.name)]


def _used_runs(group: int, bitmap: bytes) -> Iterator[range]:
    inverted = used_bits(group, bitmap) ^ (1 << GROUP_PAGES) - 1
    return (range(run.page, run.end) for run in free_runs(group, inverted))
