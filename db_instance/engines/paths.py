"""The paths that an engine sees on every machine."""

from typing import Final

VOLUME: Final = "/sixfold/volume"
DATA: Final = f"{VOLUME}/data"
LOCAL: Final = "/sixfold/local"
"""This instance's directory on local disk (local_directory.py)."""
IMPORT_PASSFILE: Final = "import-passfile"
IMPORT_AUTHORITY: Final = "import-ca.crt"
"""The files in LOCAL with the password of an import's source, and with its CA certificates."""
