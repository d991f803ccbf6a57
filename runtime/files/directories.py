"""Creates directories durably, makes them private, and syncs their entries."""

import os
import stat
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

_SINGLE_SYNCS_MAX: Final = 256


def make_folder(folder: Path) -> None:
    """Create the directory and its parents durably. Otherwise a power failure could lose them with their files."""
    if folder.exists():
        return
    make_folder(folder.parent)
    folder.mkdir(exist_ok=True)
    sync_folder(folder.parent)


def make_private(folder: Path) -> None:
    """Create the directory if it is missing, and let only its owner enter it.

    A directory that belongs to another user, or to all users like /tmp, keeps its mode.
    """
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    if (mode := folder.stat().st_mode) & 0o077 and not mode & stat.S_ISVTX:
        with suppress(PermissionError):
            folder.chmod(stat.S_IMODE(mode) & ~0o077)


def sync_folder(folder: Path) -> None:
    fd = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def sync_folders(root: Path, folders: Sequence[str]) -> None:
    """Sync directories below `root`. Each sync may flush the disk's cache, so many share one of their file system."""
    if len(folders) <= _SINGLE_SYNCS_MAX:
        for each in folders:
            sync_folder(root / each)
        return
    import ctypes  # which would slow the start of every command

    fd = os.open(root / folders[0], os.O_RDONLY | os.O_DIRECTORY)
    try:
        if ctypes.CDLL(None, use_errno=True).syncfs(fd):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(root))
    finally:
        os.close(fd)
