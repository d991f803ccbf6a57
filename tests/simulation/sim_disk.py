"""A simulated disk that guarantees only synced data, and keeps a random part of the rest.

A completed sync guarantees the bytes that were appended before it started. A name is guaranteed only after a
sync of its directory, as in POSIX.

`crash` returns the disk after a power cut. It has all, none, or some sectors of each unsynced append, and
either outcome of an unsynced creation, removal, truncation or overwrite. `durable_copy` is the worst case, with only the
guaranteed data. After `kill`, which ends only the process, the next process finds everything, but nothing
more is guaranteed.
"""

import asyncio
import errno
import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final, Literal

from runtime.encryption.ciphers import Key
from runtime.encryption.encrypted_disk import HEAD_BYTES, EncryptedDisk
from runtime.fast_path import FileEnd
from runtime.files.disk import QUICK_SYNC_S, File, call_when_synced
from runtime.system.disk_load import DiskUse
from runtime.system.kernel_io import OnSynced
from volume.disk_state import DiskState

SECTOR_BYTES: Final = 512
KEY: Final = Key(bytes(range(32)))
"""The key of the nodes in an encrypted run. The durability checker has it too."""


@dataclass(slots=True)
class DiskFaults:
    """The disk's current faults."""

    sync_s: tuple[float, float] = (0.0002, 0.002)
    slow_factor: float = 1.0
    quick: float = 0.0
    """The chance that a sync completes at once, unless the disk is slowed down."""
    full: bool = False
    broken: bool = False
    """Every write and sync fails with EIO."""
    loses: Literal["", "beginning", "end"] = ""
    """The unsynced bytes that a power cut certainly loses: their first sector, or some at the end."""
    unreadable: str = ""
    """Reads of files with this suffix fail with EIO."""


@dataclass(slots=True, eq=False)
class _Inode:
    """A file's content, and the part of it that is durable."""

    data: bytearray = field(default_factory=bytearray)
    synced: int = 0
    """This many bytes of `data` are durable."""
    before_cut: bytes | None = None
    """The durable content before a truncation that is not synced yet."""
    before_overwrite: bytes | None = None
    """The durable content of a file that was overwritten since its last sync."""
    cuts: int = 0
    zeros_end: int = 0
    """If the process dies, zeros follow the data up to here."""
    syncing: list[list[int]] = field(default_factory=list)

    def truncate(self, size: int) -> None:
        if size < self.synced:
            if self.before_cut is None:
                self.before_cut = bytes(self.data[: self.synced])
            self.synced = size
        self.cuts += 1
        self.zeros_end = 0
        for covered in self.syncing:
            covered[0] = min(covered[0], size)
        del self.data[size:]


class SimFile:
    """An open file on the simulated disk."""

    def __init__(self, disk: "SimDisk", path: str, inode: _Inode) -> None:
        self._disk = disk
        self._path = path
        self._inode = inode

        self.size = len(inode.data)
        self.number = id(inode)

    def append(self, data: bytes) -> int:
        offset = len(self._inode.data)
        self._inode.data += self._disk.admit(data, self._path)
        self.size = len(self._inode.data)
        if len(self._inode.data) - offset < len(data):
            raise OSError(errno.ENOSPC, "no space left on the simulated disk", self._path)
        return offset

    def preallocate(self, *, one_block: bool = False) -> None:
        if self.size >= self._inode.zeros_end:
            zeros = SECTOR_BYTES - self.size % SECTOR_BYTES if one_block else 2 * SECTOR_BYTES
            self._inode.zeros_end = self.size + zeros

    def read(self, offset: int, size: int) -> bytes:
        self._disk.check(self._path, reads=True)
        return bytes(self._inode.data[offset : offset + size])

    def is_cached(self, offset: int, size: int) -> bool:
        return self.size % 3 == 0  # true for some files, without drawing a random number

    async def read_direct(self, offset: int, size: int) -> bytes:
        await asyncio.sleep(self._disk.load.latency_s)
        return self.read(offset, size)

    async def sync(self) -> None:
        await self._disk.sync_inode(self._path, self._inode)

    def begin_sync(self, done: OnSynced) -> None:
        call_when_synced(asyncio.ensure_future(self.sync()), done)

    def sync_inline(self) -> bool:
        if is_done := self._disk.syncs_at_once():
            self.sync_now()
        return is_done

    def sync_now(self) -> None:
        self._disk.sync_now(self._path, self._inode)

    def lend_end(self) -> FileEnd | None:
        self._disk.lent = self
        return FileEnd(-1, self.size) if self._disk.last_sync_s < QUICK_SYNC_S else None

    def write_lent(self, offset: int, data: bytes) -> None:
        """Append for a fast path. The file's `size` stays until `on_appended`."""
        size = self.size
        found = self.append(data)
        assert found == offset, f"a fast path writes at byte {offset} of {self._path}, which ends at {found}"
        self.size = size

    def on_appended(self, size: int, sync_times: Iterable[float]) -> None:
        self.size += size

    def truncate(self, size: int) -> None:
        self._disk.check(self._path, writes=True)
        assert size <= self.size, "the services only ever shrink a file"
        self._inode.truncate(size)
        self.size = size

    def is_blank_from(self, offset: int) -> bool:
        return not self.read(offset, self.size).strip(b"\0")

    def forget(self, offset: int, size: int) -> None:
        pass

    def close(self) -> None:
        pass


class SimDisk:
    """A `Disk` in memory, with injected faults and power cuts."""

    def __init__(self, rng: random.Random, capacity_bytes: int = 1 << 32) -> None:
        self.faults = DiskFaults()
        self.on_durable: Callable[[str, bytes], None] = lambda _path, _data: None
        """Called with the bytes that a sync has just made durable."""
        self.syncs = 0
        self.load = DiskUse()
        self.has_room: Callable[[], bool] = lambda: False
        """While this returns True, the disk is not saturated, whatever its `load`."""
        self.last_sync_s = QUICK_SYNC_S
        self.lent: SimFile
        """The file whose end was lent last."""
        self._written = 0
        """The bytes written since the files were last measured.

        While they fit into the free space, no new measurement is needed.
        """
        self._free = 0
        self._rng = rng
        self._capacity = capacity_bytes
        self._names: dict[str, _Inode] = {}
        self._durable_names: dict[str, _Inode] = {}
        self._gone = False

    # runtime.files.disk.Disk

    def open(self, path: str, *, create: bool = False) -> File:
        self.check(path)
        inode = self._names.get(path)
        if inode is None:
            if not create:
                raise FileNotFoundError(errno.ENOENT, "no such simulated file", path)
            self.check(path, writes=True)
            inode = self._names[path] = _Inode()
        return SimFile(self, path, inode)

    def list(self, folder: str) -> list[str]:
        self.check(folder)
        prefix = folder.rstrip("/") + "/" if folder not in ("", ".") else ""
        inside = (path[len(prefix) :] for path in self._names if path.startswith(prefix))
        return sorted({name.split("/", 1)[0] for name in inside})

    def exists(self, path: str) -> bool:
        self.check(path)
        return path in self._names or any(name.startswith(path.rstrip("/") + "/") for name in self._names)

    async def replace(self, path: str, content: bytes) -> None:
        inode = _Inode(bytearray(self.admit(content, path)))
        if len(inode.data) < len(content):
            raise OSError(errno.ENOSPC, "no space left on the simulated disk", path)
        await self._wait_for_sync(path)
        inode.synced = len(inode.data)
        self._names[path] = inode
        await self._wait_for_sync(path)
        if self._names.get(path) is inode:
            self._durable_names[path] = inode

    def overwrite(self, path: str, content: bytes) -> None:
        self.check(path, writes=True)
        inode = self._names.setdefault(path, _Inode())
        if len(content) > len(inode.data) and self.faults.full:
            raise OSError(errno.ENOSPC, "no space left on the simulated disk", path)
        if inode.before_overwrite is None:
            inode.before_overwrite = bytes(inode.data)
        inode.data[: len(content)] = content
        inode.synced = len(inode.data)
        inode.cuts += 1

    def read_all(self, path: str) -> bytes:
        return self.open(path).read(0, 1 << 62)

    async def sync_folder(self, folder: str) -> None:
        names = {path: inode for path, inode in self._names.items() if _parent(path) == folder.rstrip("/")}
        await self._wait_for_sync(folder)
        for path in [path for path in self._durable_names if _parent(path) == folder.rstrip("/")]:
            if path not in names:
                del self._durable_names[path]
        self._durable_names.update(names)

    async def sync_folders(self, folders: Iterable[str]) -> None:
        for each in folders:
            await self.sync_folder(each)

    def link(self, path: str, name: str) -> None:
        self.check(path, writes=True)
        if path not in self._names:
            raise FileNotFoundError(errno.ENOENT, "no such simulated file", path)
        if name in self._names:
            raise FileExistsError(errno.EEXIST, "there is a simulated file of that name", name)
        self._names[name] = self._names[path]

    def remove(self, path: str) -> None:
        self.check(path, writes=True)
        self._names.pop(path, None)

    def remove_folder(self, folder: str) -> None:
        """A simulated directory exists only while it has files."""

    def use(self) -> DiskUse:
        return self.load._replace(state=DiskState.RELIEVED) if self.has_room() else self.load

    def size_bytes(self) -> int:
        return self._capacity

    def free_bytes(self) -> int:
        if self.faults.full:
            return 0
        inodes = {id(inode): len(inode.data) for inode in self._names.values()}
        return max(0, self._capacity - sum(inodes.values()))

    # The interface for open files

    def check(self, path: str, *, reads: bool = False, writes: bool = False) -> None:
        if self._gone:
            raise OSError(errno.EIO, "the process that had this disk is dead", path)
        if reads and self.faults.unreadable and path.endswith(self.faults.unreadable):
            raise OSError(errno.EIO, "simulated bad sectors", path)
        if writes and self.faults.broken:
            raise OSError(errno.EIO, "simulated I/O error", path)

    def admit(self, data: bytes, path: str) -> bytes:
        """Return the part of an append that still fits."""
        self.check(path, writes=True)
        if self.faults.full or self._written + len(data) > self._free:
            self._free, self._written = self.free_bytes(), 0
            if len(data) > self._free:
                return data[: self._rng.randint(0, min(self._free, len(data)))]
        self._written += len(data)
        return data

    async def sync_inode(self, path: str, inode: _Inode) -> None:
        covered, cuts = [len(inode.data)], inode.cuts
        inode.syncing.append(covered)
        try:
            await self._wait_for_sync(path)
        finally:
            inode.syncing = [other for other in inode.syncing if other is not covered]
        self._promise(path, inode, covered[0], cuts)

    def syncs_at_once(self) -> bool:
        faults = self.faults
        return bool(faults.quick) and faults.slow_factor <= 1 and self._rng.random() < faults.quick

    def sync_time_s(self) -> float:
        """How long the next sync takes."""
        self.last_sync_s = self._rng.uniform(*self.faults.sync_s) * self.faults.slow_factor
        return self.last_sync_s

    def sync_now(self, path: str, inode: _Inode) -> None:
        self.check(path, writes=True)
        self.syncs += 1
        self._promise(path, inode, len(inode.data), inode.cuts)

    def _promise(self, path: str, inode: _Inode, size: int, cuts: int) -> None:
        before, inode.synced = inode.synced, max(inode.synced, size)
        if inode.cuts == cuts:
            inode.before_cut = inode.before_overwrite = None
        if inode.synced > before:
            self.on_durable(path, self.content(inode.data, before, inode.synced))

    def content(self, stored: bytes | bytearray, start: int = 0, end: int | None = None) -> bytes:
        """Return these bytes of a file, decrypted if the file is encrypted."""
        if (cipher := EncryptedDisk(self, KEY).cipher_of(bytes(stored[:HEAD_BYTES]))) is None:
            return bytes(stored[start:end])
        start = max(start, HEAD_BYTES)
        return cipher.apply(start - HEAD_BYTES, bytes(stored[start:end]))

    async def _wait_for_sync(self, path: str) -> None:
        self.check(path, writes=True)
        await asyncio.sleep(self.sync_time_s())
        self.check(path, writes=True)
        self.syncs += 1

    # Faults

    def kill(self) -> "SimDisk":
        """Return the disk after its process has died, without a power cut."""
        self._gone = True
        for inode in self._names.values():
            inode.data += bytes(max(0, inode.zeros_end - len(inode.data)))
        successor = SimDisk(self._rng, self._capacity)
        successor.faults = self.faults
        successor._names, successor._durable_names = self._names, self._durable_names
        return successor

    def crash(self) -> "SimDisk":
        """Return the disk after a power cut. Every later operation on this object raises EIO."""
        self._gone = True
        survivor = SimDisk(self._rng, self._capacity)
        left: dict[int, _Inode] = {}
        for path in sorted({*self._names, *self._durable_names}):
            now, promised = self._names.get(path), self._durable_names.get(path)
            if now is not promised:
                now = self._rng.choice([now, promised])
            if now is not None:
                if id(now) not in left:  # a file with two names is still one
                    content = self._leftover(now).ljust(now.zeros_end, b"\0")
                    left[id(now)] = _Inode(bytearray(content), synced=len(content))
                survivor._names[path] = survivor._durable_names[path] = left[id(now)]
        return survivor

    def durable_copy(self) -> "SimDisk":
        """Return a separate disk with only the durable data of this one."""
        copy = SimDisk(self._rng, self._capacity)
        for path, inode in self._durable_names.items():
            data = inode.data[: inode.synced] if inode.before_overwrite is None else inode.before_overwrite
            twin = _Inode(bytearray(data), synced=len(data))
            copy._names[path] = copy._durable_names[path] = twin
        return copy

    def synced(self, folder: str) -> dict[str, int]:
        """Return the durable size of each file in the directory."""
        return {path: inode.synced for path, inode in self._names.items() if _parent(path) == folder}

    def unsynced(self) -> tuple[str, ...]:
        """Return the files that have unsynced bytes."""
        return tuple(path for path, inode in self._names.items() if inode.synced < len(inode.data))

    def unsync(self, folder: str, since: dict[str, int]) -> None:
        """Undo the later syncs of these files, so that a power cut loses their data."""
        for path in self.synced(folder):
            inode = self._names[path]
            if inode.before_cut is None:
                inode.synced = min(inode.synced, since.get(path, 0))

    def flip_bit(self, path: str, offset: int | None = None) -> None:
        """Flip one bit of the file, in this byte or in a random one."""
        data = self._names[path].data
        if offset is not None:
            data[offset] ^= 1 << self._rng.randrange(8)
        elif data:
            data[self._rng.randrange(len(data))] ^= 1 << self._rng.randrange(8)

    def rewrite(self, path: str, content: bytes | None) -> None:
        """Durably replace the file's content, or remove the file, behind the back of its process."""
        if content is None:
            del self._names[path]
            self._durable_names.pop(path, None)
        else:
            self._names[path] = self._durable_names[path] = _Inode(bytearray(content), synced=len(content))

    def size_of(self, path: str) -> int:
        return len(self._names[path].data)

    def paths(self) -> tuple[str, ...]:
        return tuple(sorted(self._names))

    def _leftover(self, inode: _Inode) -> bytes:
        if (old := inode.before_overwrite) is not None:
            new = bytes(inode.data)
            return self._rng.choices([old, new, new[: len(new) // 2] + old[len(new) // 2 :]], [4, 4, 1])[0]
        if inode.before_cut is not None and self._rng.random() < 0.5:
            return inode.before_cut
        promised, unsynced = bytes(inode.data[: inode.synced]), bytes(inode.data[inode.synced :])
        if self.faults.loses == "beginning":
            return promised + bytes(len(unsynced[:SECTOR_BYTES])) + unsynced[SECTOR_BYTES:]
        if self.faults.loses == "end":
            return promised + unsynced[: self._rng.randint(0, len(unsynced))]
        fate = self._rng.random()
        if not unsynced or fate < 0.4:
            return promised
        if fate < 0.6:
            return promised + unsynced
        unsynced = unsynced[: self._rng.randint(0, len(unsynced))]
        return promised + (unsynced if fate < 0.8 else self._some_sectors(unsynced))

    def _some_sectors(self, data: bytes) -> bytes:
        sectors = [data[at : at + SECTOR_BYTES] for at in range(0, len(data), SECTOR_BYTES)]
        return b"".join(bytes(len(one)) if self._rng.random() < 0.3 else one for one in sectors)


def _parent(path: str) -> str:
    return path.rpartition("/")[0]
