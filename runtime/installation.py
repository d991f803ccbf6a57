"""Locates our modules for child processes. Their names are longer in a wheel than in the repository (setup.py)."""

from pathlib import Path
from typing import Final

IMPORT_ROOT: Final = Path(__file__).resolve().parents[__name__.count(".")]
"""The directory that must be on Python's path: the repository, or site-packages."""


def module_name(in_repository: str) -> str:
    """Return the name that `python -m` needs for a module outside the package `sixfold`."""
    return __name__.removesuffix("runtime.installation") + in_repository
