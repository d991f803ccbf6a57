"""The file format of a segment's manifest: one line of JSON, and one line with the crc32c of the first."""

import errno
import json
from typing import Any, Final

from runtime.files.disk import TEMPORARY_SUFFIX, Disk, UncachedFile
from volume.errors import CorruptRecord, SegmentFailed, UnknownFormat, VolumeError
from volume.page import checksum

MANIFEST: Final = "manifest"
"""The file's name in the segment's directory. A directory without a manifest holds no segment."""

MANIFEST_FORMAT: Final = 4
"""The format of a manifest that lists remote layers (layers/remote.py)."""

_LOCAL_FORMAT: Final = 3
"""The format for a segment without remote layers. Format 2 had layers whose changes were encoded as an XOR."""


def read_manifest(disk: Disk, folder: str) -> dict[str, Any]:
    """Read the manifest from the disk. Raises CorruptRecord, UnknownFormat, OSError."""
    file = UncachedFile(disk.open(f"{folder}/{MANIFEST}"))
    try:
        data = file.read(0, file.size)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        raise CorruptRecord(f"open {folder}/manifest: {error}") from None
    finally:
        file.close()
    line, _, rest = data.partition(b"\n")
    if rest != b"%08x\n" % checksum(line):
        raise CorruptRecord(f"open {folder}/manifest: checksum differs")
    fields: dict[str, Any] = json.loads(line)
    if fields["format"] not in (_LOCAL_FORMAT, MANIFEST_FORMAT):
        raise UnknownFormat(
            f"open {folder}/manifest: format {fields['format']}, this release knows {MANIFEST_FORMAT}"
        )
    return fields


async def write_manifest(disk: Disk, folder: str, fields: dict[str, Any]) -> None:
    """Replace the manifest atomically and durably. Raises OSError."""
    line = json.dumps({"format": MANIFEST_FORMAT if "remote" in fields else _LOCAL_FORMAT, **fields}).encode()
    await disk.replace(f"{folder}/{MANIFEST}", b"%s\n%08x\n" % (line, checksum(line)))


def manifest_problem(disk: Disk, folder: str, fields: dict[str, Any]) -> str:
    """Return what is wrong with the manifest on disk, or "" if it has these fields."""
    try:
        found = read_manifest(disk, folder)
    except (VolumeError, OSError) as error:
        return str(error)
    # The known VDL may be older on disk, because it is not written synchronously.
    ours = json.loads(json.dumps(fields)) | {"known_vdl": found["known_vdl"]}
    wrong = [name for name in ours if ours[name] != found.get(name)]
    return f"open {folder}/manifest: {', '.join(wrong)} as it was before" if wrong else ""


async def clear_folder(disk: Disk, folder: str) -> None:
    """Remove a segment's files and its directory. Raises SegmentFailed.

    The manifest is removed first, because a directory without one holds no segment.
    """
    try:
        if disk.exists(f"{folder}/{MANIFEST}"):
            disk.remove(f"{folder}/{MANIFEST}")
            await disk.sync_folder(folder)
        for name in disk.list(folder):
            if name.endswith(".layer") or name == MANIFEST + TEMPORARY_SUFFIX:
                disk.remove(f"{folder}/{name}")
        disk.remove_folder(folder)
    except OSError as error:
        raise SegmentFailed(f"clear {folder}: {error}") from None
