"""Creates directories durably, and syncs their entries."""

import os
from pathlib import Path


def make_folder(folder: Path) -> None:
    """Create the directory and its parents durably. Otherwise a power failure could lose them with their files."""
    if folder.exists():
        return
    make_folder(folder.parent)
    folder.mkdir(exist_ok=True)
    sync_folder(folder.parent)


def sync_folder(folder: Path) -> None:
    fd = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
