"""Encrypts the values of the metadata, whichever store has them. Keys, such as `volume/3`, stay readable."""

from collections.abc import Mapping
from typing import Final

from runtime.encryption.ciphers import AeadCipher, Key
from volume.errors import InvalidRequest

_ENCRYPTED: Final = b"\1"
"""The first byte of an encrypted value, and its format number. No JSON starts with it."""


class ValueEncryption:
    """Encrypts and decrypts stored values. Without a key, it passes them through."""

    def __init__(self, key: Key | None) -> None:
        self._cipher = AeadCipher(key.derive(b"metadata")) if key else None

    def seal(self, changed: dict[str, bytes | None]) -> dict[str, bytes | None]:
        if (cipher := self._cipher) is None:
            return changed
        return {
            name: value and _ENCRYPTED + cipher.seal(value, name.encode()) for name, value in changed.items()
        }

    def open(self, stored: Mapping[str, bytes]) -> dict[str, bytes]:
        return {name: self._open(name, value) for name, value in stored.items()}

    def _open(self, name: str, value: bytes) -> bytes:
        if not value.startswith(_ENCRYPTED):
            if self._cipher is None:
                return value
            raise InvalidRequest(
                f"the deployment is encrypted, but the record {name[:80]!r} of its metadata is not. The metadata is"
                " damaged, was changed without the key, or belongs to another deployment: put back a copy of it,"
                " or restore a backup"
            )
        if self._cipher is None:
            raise InvalidRequest("the metadata is encrypted: put the deployment's encryption.json back")
        if (plain := self._cipher.open(value[1:], name.encode())) is None:
            raise InvalidRequest("the metadata is corrupt, or encryption.json belongs to another deployment")
        return plain
