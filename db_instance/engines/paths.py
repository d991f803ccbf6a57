"""The paths that an engine sees on every machine."""

from typing import Final

VOLUME: Final = "/sixfold/volume"
DATA: Final = f"{VOLUME}/data"
LOCAL: Final = "/sixfold/local"
"""This instance's directory on local disk (local_directory.py)."""
