"""Encrypts the text in logs that may quote a row: all that an engine prints, and the reasons and errors in events.

Each such text is stored as `[encrypted:BASE64]`, under AES-GCM with a key that derives from the data key. Line ends
stay outside, so a log is rotated, followed and paged like a plain one, and may begin with plain lines.
"""

import binascii
import re
from base64 import b64decode, b64encode
from contextlib import suppress
from typing import Final

from runtime.encryption.ciphers import AeadCipher, Key

ENCRYPTED: Final = re.compile(rb"\[encrypted:([A-Za-z0-9+/=]+)\]")
_PIECE: Final = re.compile(rb"[^\n]{1,16384}")
"""A reader that starts or stops inside a long line loses at most one piece of it."""


class LogCipher:
    """Encrypts and decrypts the text of logs. Without a key, it changes nothing."""

    def __init__(self, key: Key | None = None) -> None:
        self.use(key)

    def use(self, key: Key | None) -> None:
        self._cipher = AeadCipher(key.derive(b"logs")) if key else None

    @property
    def is_on(self) -> bool:
        return self._cipher is not None

    def encrypt(self, text: bytes) -> bytes:
        if (cipher := self._cipher) is None:
            return text
        return _PIECE.sub(lambda piece: b"[encrypted:%b]" % b64encode(cipher.seal(piece[0])), text)

    def decrypt(self, stored: bytes) -> bytes:
        """A piece that is damaged, or belongs to another key, stays as it is."""
        return ENCRYPTED.sub(self._decrypted, stored) if self.is_on else stored

    def _decrypted(self, piece: re.Match[bytes]) -> bytes:
        assert self._cipher is not None
        with suppress(binascii.Error):
            return self._cipher.open(b64decode(piece[1])) or piece[0]
        return piece[0]


OWN_LOGS: Final = LogCipher()
"""The cipher of this process's logs. `runtime.logs.encrypt_with` gives it a key."""
