"""Opens an object store (store.py): a directory or a bucket (bucket.py), encrypted if it has a key."""

import asyncio
import heapq
import os
import tempfile
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final, TypeVar

from runtime.encryption.ciphers import Key
from runtime.encryption.encrypted_objects import EncryptedObjectStore
from runtime.files.directories import make_folder, sync_folder
from runtime.objects.access import ARCHIVE_KEY, ObjectStoreAccess
from runtime.objects.bucket import Bucket
from runtime.objects.store import PAGE_NAMES, ObjectStore
from volume.errors import ObjectExists, ObjectMissing, StoreUnavailable

T = TypeVar("T")

_UNFINISHED: Final = ".unfinished-"
_FOLDER_S: Final = 60.0
"""The timeout of an operation on a directory, which may be on an unresponsive file server."""

_SORTED_AT_ONCE: Final = 10_000
"""A sort holds the GIL, so a longer one would block the event loop from its thread."""


def open_objects(access: ObjectStoreAccess) -> ObjectStore:
    """Open the store without sending a request. Raises InvalidRequest."""
    access.check()
    objects = DirectoryObjectStore(Path(access.url)) if access.is_folder else Bucket(access)
    key = access.keys.get(ARCHIVE_KEY)
    return EncryptedObjectStore(objects, Key(bytes.fromhex(key))) if key else objects


class DirectoryObjectStore:
    """An `ObjectStore` with one file of mode 0600 for each object. obstore's local store would not sync the files."""

    def __init__(self, root: Path) -> None:
        self.url = str(root)
        self._root = root

    async def put(self, name: str, data: bytes, *, replace: bool = False) -> None:
        await self._do(
            f"write {name}", lambda: write_privately(self._root / name, data, replace=replace, hand_over=True)
        )

    async def get(self, name: str, offset: int = 0, size: int | None = None) -> bytes:
        def read() -> bytes:
            try:
                with (self._root / name).open("rb") as file:
                    file.seek(offset)
                    return file.read(size)
            except FileNotFoundError:
                raise ObjectMissing(f"{self.url} has no {name}") from None

        return await self._do(f"read {name}", read)

    async def listing(self, folder: str = "", after: str = "") -> AsyncGenerator[dict[str, int], None]:
        files = self._files(folder and f"{folder}/", after)
        while page := await self._do("list files", lambda: dict(islice(files, PAGE_NAMES))):
            yield page

    def _files(self, prefix: str, after: str) -> Iterator[tuple[str, int]]:
        for name in self._names(prefix, after):
            if name.endswith("/"):
                yield from self._files(name, after)
            else:
                with suppress(FileNotFoundError):
                    yield name, os.stat(f"{self._root}/{name}").st_size

    def _names(self, prefix: str, after: str) -> Iterator[str]:
        """Return a directory's entries in ascending order. The name of a subdirectory ends with a slash."""
        runs = []
        with suppress(FileNotFoundError), os.scandir(self._root / prefix) as entries:
            names = (
                f"{prefix}{each.name}/" if each.is_dir() else prefix + each.name
                for each in entries
                if not each.name.startswith((_UNFINISHED, "lost+found"))
            )
            wanted = (it for it in names if it > after or (it.endswith("/") and after.startswith(it)))
            while run := sorted(islice(wanted, _SORTED_AT_ONCE)):
                runs.append(tuple(run))
        return heapq.merge(*runs)

    async def delete(self, names: Sequence[str]) -> None:
        def remove() -> None:
            for name in names:
                (self._root / name).unlink(missing_ok=True)

        await self._do("delete files", remove)

    async def _do(self, doing: str, work: Callable[[], T]) -> T:
        try:
            async with asyncio.timeout(_FOLDER_S):
                return await asyncio.to_thread(work)
        except OSError as error:
            raise StoreUnavailable(f"{doing} in {self.url}: {error.strerror or 'no answer'}") from None


def write_privately(path: Path, data: bytes, *, replace: bool = True, hand_over: bool = False) -> None:
    """Write a file of mode 0600 atomically and durably, and create its directories. Raises ObjectExists, OSError.

    With `hand_over`, root gives the file to the owner of its directory. A deployment must still be able to read its
    backup's index after root has restored from it.
    """
    make_folder(path.parent)
    fd, unfinished = tempfile.mkstemp(prefix=_UNFINISHED, dir=path.parent)
    try:
        with open(fd, "wb") as file:
            if (
                hand_over
                and os.geteuid() == 0
                and (owner := path.parent.stat().st_uid) != os.fstat(fd).st_uid
            ):
                with suppress(PermissionError):  # a file server may squash root
                    os.fchown(fd, owner, -1)
            file.write(data)
            file.flush()
            os.fsync(fd)
        (os.replace if replace else os.link)(unfinished, path)
    except FileExistsError:
        raise ObjectExists(f"write {path}: it exists") from None
    finally:
        Path(unfinished).unlink(missing_ok=True)
        sync_folder(path.parent)
