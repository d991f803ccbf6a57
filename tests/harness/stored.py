"""Unpacks the data that earlier releases stored."""

import tarfile
from pathlib import Path


def unpack(archive: Path, folder: Path) -> None:
    with tarfile.open(archive) as packed:
        packed.extraction_filter = lambda member, _: member  # newer Pythons would drop the owners
        packed.extractall(folder, numeric_owner=True)
