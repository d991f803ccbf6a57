"""The version of Sixfold itself, which each machine reports. Pure."""

from typing import Final

VERSION: Final = "0.2.0.dev7"

OLDER: Final = "older"
"""Stands for the version of a machine whose release reports none."""

PREVIOUS: Final = (OLDER, "0.2.0.dev0")
"""The releases that keep Sixfold's own state in API records, and cannot read format 9 of the metadata."""

BEFORE_FORMAT_10: Final = (*PREVIOUS, "0.2.0.dev1")
"""The releases that cannot read format 10 of the metadata, which has stored operations."""

BEFORE_FORMAT_11: Final = (*BEFORE_FORMAT_10, "0.2.0.dev2")
"""The releases that cannot read format 11 of the metadata (control_plane/metadata/encoding.py)."""

BEFORE_FORMAT_12: Final = (*BEFORE_FORMAT_11, "0.2.0.dev3")

BEFORE_FORMAT_13: Final = (*BEFORE_FORMAT_12, "0.2.0.dev4")

BEFORE_FORMAT_14: Final = (*BEFORE_FORMAT_13, "0.2.0.dev5")

BEFORE_FORMAT_15: Final = (*BEFORE_FORMAT_14, "0.2.0.dev6")
