"""The version of Sixfold itself, which each machine reports. Pure."""

from typing import Final

VERSION: Final = "0.2.0.dev0"

OLDER: Final = "older"
"""Stands for the version of a machine whose release reports none."""
