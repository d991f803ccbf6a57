"""The paths that an engine sees on every machine."""

from typing import Final

from cluster.imports import AUTHORITY_FILE, PASSFILE

VOLUME: Final = "/sixfold/volume"
DATA: Final = f"{VOLUME}/data"
LOCAL: Final = "/sixfold/local"
"""This instance's directory on local disk (local_directory.py)."""
PRIMARY_AUTHORITY: Final = "primary-ca.crt"
"""The file in LOCAL with the CA certificates of the primary region."""
IMPORT_PASSFILE: Final = PASSFILE.removeprefix(f"{LOCAL}/")
IMPORT_AUTHORITY: Final = AUTHORITY_FILE.removeprefix(f"{LOCAL}/")
"""The files in LOCAL with the password of an import's source, and with its CA certificates."""
