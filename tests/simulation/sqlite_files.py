"""An SQLite VFS on the volume: each of SQLite's calls becomes a call of the simulated kernel.

https://sqlite.org/c3ref/io_methods.html specifies the methods.
"""

import random
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

import apsw

from tests.simulation.open_files import OpenFiles

T = TypeVar("T")
Wait = Callable[[Awaitable[T]], T]

_PROMISES: Final = (
    apsw.SQLITE_IOCAP_SAFE_APPEND
    | apsw.SQLITE_IOCAP_POWERSAFE_OVERWRITE
    | apsw.SQLITE_IOCAP_UNDELETABLE_WHEN_OPEN
)
"""SAFE_APPEND: a file never has a size without the content. Our file system guarantees that."""


class Locks:
    """The locks on one database file. All connections are in one process."""

    def __init__(self) -> None:
        self._levels: dict[int, int] = {}
        """By connection: SHARED, RESERVED, PENDING or EXCLUSIVE."""

    def raise_to(self, owner: int, level: int) -> bool:
        """Raise the owner's lock level. Returns True if it has the lock now."""
        others = [held for other, held in self._levels.items() if other != owner]
        if level == apsw.SQLITE_LOCK_SHARED:
            granted = all(held < apsw.SQLITE_LOCK_PENDING for held in others)
        elif level == apsw.SQLITE_LOCK_RESERVED:
            granted = all(held < apsw.SQLITE_LOCK_RESERVED for held in others)
        else:
            granted = not others
            if not granted and all(held < apsw.SQLITE_LOCK_RESERVED for held in others):
                self._levels[owner] = apsw.SQLITE_LOCK_PENDING  # no new readers: the others will leave
        if granted:
            self._levels[owner] = max(level, self._levels.get(owner, 0))
        return granted

    def lower_to(self, owner: int, level: int) -> None:
        self._levels.pop(owner, None)
        if level:
            self._levels[owner] = level

    def is_reserved(self) -> bool:
        return any(held >= apsw.SQLITE_LOCK_RESERVED for held in self._levels.values())


class SqliteFile(apsw.VFSFile):
    """An open file of the VFS."""

    def __init__(self, files: OpenFiles, wait: Wait, inode: int, locks: Locks, delete: str | None) -> None:
        # No super().__init__(): there is no underlying file to inherit from.
        self._files = files
        self._wait = wait
        self._inode = inode
        self._locks = locks
        self._delete = delete

    def xRead(self, amount: int, offset: int) -> bytes:
        return self._wait(self._files.read(self._inode, offset, amount))

    def xWrite(self, data: bytes, offset: int) -> None:
        self._wait(self._files.write(self._inode, offset, bytes(data)))

    def xTruncate(self, newsize: int) -> None:
        self._wait(self._files.truncate(self._inode, newsize))

    def xSync(self, flags: int) -> None:
        self._wait(self._files.sync(self._inode, data_only=bool(flags & apsw.SQLITE_SYNC_DATAONLY)))

    def xFileSize(self) -> int:
        return self._wait(self._files.size(self._inode))

    def xClose(self) -> None:
        self._locks.lower_to(id(self), apsw.SQLITE_LOCK_NONE)
        self._wait(self._files.close(self._inode))
        if self._delete is not None:
            self._wait(self._files.unlink(self._delete))

    def xLock(self, level: int) -> None:
        if not self._locks.raise_to(id(self), level):
            raise apsw.BusyError("another connection has the lock")

    def xUnlock(self, level: int) -> None:
        self._locks.lower_to(id(self), level)

    def xCheckReservedLock(self) -> bool:
        return self._locks.is_reserved()

    def xFileControl(self, op: int, ptr: int) -> bool:
        return False

    def xSectorSize(self) -> int:
        return 512

    def xDeviceCharacteristics(self) -> int:
        return _PROMISES

    def excepthook(self, *error: object) -> None:
        """Ignore errors: SQLite gets them when it closes the files of a killed engine."""


class SqliteVfs(apsw.VFS):
    """The VFS for the connections of one engine."""

    def __init__(self, name: str, files: OpenFiles, wait: Wait) -> None:
        super().__init__(name, "")
        self._files = files
        self._wait = wait
        self._locks: dict[int, Locks] = {}

    def xOpen(self, name: str | apsw.URIFilename | None, flags: list[int]) -> apsw.VFSFile:
        assert name is not None, "temporary files stay in memory"
        path = name.filename() if isinstance(name, apsw.URIFilename) else name
        create = bool(flags[0] & apsw.SQLITE_OPEN_CREATE)
        try:
            inode = self._wait(self._files.open(path, create=create))
        except FileNotFoundError as error:
            raise apsw.CantOpenError(str(error)) from error
        delete = path if flags[0] & apsw.SQLITE_OPEN_DELETEONCLOSE else None
        return SqliteFile(self._files, self._wait, inode, self._locks.setdefault(inode, Locks()), delete)

    def xAccess(self, pathname: str, flags: int) -> bool:
        return self._wait(self._files.exists(pathname))

    def xDelete(self, filename: str, syncdir: bool) -> None:
        try:
            self._wait(self._files.unlink(filename))
        except FileNotFoundError:
            return
        if syncdir:
            self._wait(self._files.sync_folder(filename.rpartition("/")[0]))

    def xFullPathname(self, name: str) -> str:
        return name

    def excepthook(self, *error: object) -> None:
        """Ignore errors, as SqliteFile does."""


class _Seeded(apsw.VFS):
    """The default VFS, with reproducible randomness."""

    def __init__(self, seed: int) -> None:
        super().__init__("seeded", "", makedefault=True)
        self._rng = random.Random(seed)

    def xRandomness(self, numbytes: int) -> bytes:
        return self._rng.randbytes(numbytes)


def seed_sqlite(seed: int) -> None:
    """Reseed SQLite's random number generator, which chooses the checksums of its journals."""
    seeded = _Seeded(seed)
    apsw.randomness(0)
    apsw.randomness(1)
    seeded.unregister()
