"""The default size of the local cache."""

import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from runtime.system.cgroups import usable_bytes
from volume.limits import GIB, LOCAL_CACHE_BYTES

_DEFAULT_BYTES_MAX: Final = 32 * GIB
_DISK_PER_CACHE: Final = 4
_CACHE_PER_MEMORY: Final = 4
"""The index of a full cache then takes 2 % of the memory."""


def default_bytes(disk_bytes: int, memory_bytes: int) -> int:
    """Return a power of two, because a change of the size empties the cache, and ZFS reports a varying capacity."""
    fitting = min(disk_bytes // _DISK_PER_CACHE, _CACHE_PER_MEMORY * memory_bytes, _DEFAULT_BYTES_MAX)
    return 1 << max(fitting, LOCAL_CACHE_BYTES).bit_length() - 1


def default_bytes_in(folder: Path) -> int:
    """Return the default size for a cache in this absolute directory, which need not exist yet."""
    disk_bytes = 0
    for each in (folder, *folder.parents):
        with suppress(OSError):  # the cache reports what is wrong with its directory
            disk_bytes = shutil.disk_usage(each).total
            break
    return default_bytes(disk_bytes, usable_bytes())
