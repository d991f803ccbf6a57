"""Decrypts the logs of a data directory for a command."""

from collections.abc import Callable
from functools import cache

from runtime.data_directory import DataDirectory
from runtime.encryption.log_text import ENCRYPTED, LogCipher
from runtime.encryption.master_key import load_data_key
from volume.errors import VolumeError


def log_decrypter(folder: DataDirectory, on_error: Callable[[str], None]) -> Callable[[bytes], bytes]:
    """Return a function that decrypts stored text. It asks for the master key only once it needs it."""

    @cache
    def cipher() -> LogCipher:
        try:
            return LogCipher(load_data_key(folder.key_file))
        except VolumeError as error:
            on_error(f"Parts of these logs stay encrypted: {error}")
            return LogCipher()

    return lambda stored: cipher().decrypt(stored) if ENCRYPTED.search(stored) else stored
