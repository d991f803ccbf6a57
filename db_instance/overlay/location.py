"""Chooses the disk of a reader's overlay, and watches its free space."""

import errno
import shutil
import tempfile
from pathlib import Path
from typing import Final

from runtime.files.disk_threads import DiskThreads
from runtime.logs import get_logger
from volume.limits import PAGE_SIZE_BYTES
from volume_client.local.cache import FREE_BYTES_MIN
from volume_client.local.files import make_private_directory

events = get_logger("db_instance")

_PROBES: Final = DiskThreads(1, timeout_s=5.0)


async def choose_overlay_folder(cache_dir: Path | None, data_dir: Path) -> Path:
    """Return the instance's directory below `--cache-dir` if it has one that works, or else its data directory."""
    if cache_dir is None:
        return data_dir
    try:
        await _PROBES.run(lambda: _probe(cache_dir, data_dir))
    except OSError as error:
        events.warning("reader.overlay_in_data_directory", reason=str(error))
        return data_dir
    return cache_dir


def _probe(cache_dir: Path, data_dir: Path) -> None:
    make_private_directory(cache_dir)
    with tempfile.TemporaryFile(dir=cache_dir, buffering=0) as file:
        file.write(bytes(PAGE_SIZE_BYTES))
    if shutil.disk_usage(cache_dir).free < min(FREE_BYTES_MIN, shutil.disk_usage(data_dir).free // 2):
        raise OSError(errno.ENOSPC, "the disk is nearly full")


def is_low(disk: Path) -> bool:
    """Return whether the disk of this file is nearly full, or has failed."""
    try:
        return shutil.disk_usage(disk).free < FREE_BYTES_MIN
    except OSError:
        return True
