"""The ciphers of encryption at rest, both AES-256, and how one key yields others. docs/operate/encryption.md has the whole picture.

Each purpose has a key of its own. `cryptography` is loaded with the first cipher, so plain clusters do not pay for it.
"""

import hmac
import itertools
import secrets
from dataclasses import dataclass, field
from typing import Final

KEY_BYTES: Final = 32
_NONCE_BYTES: Final = 12
SEAL_BYTES: Final = _NONCE_BYTES + 16
"""What sealing adds to a piece: nonce and tag."""

_BLOCK_BYTES: Final = 16


@dataclass(frozen=True, slots=True)
class Key:
    secret: bytes = field(repr=False)

    @classmethod
    def random(cls) -> "Key":
        return cls(secrets.token_bytes(KEY_BYTES))

    def derive(self, purpose: bytes) -> "Key":
        """Another key, which tells nothing about this one."""
        return Key(hmac.digest(self.secret, purpose, "sha256"))

    @property
    def id(self) -> str:
        """Tells keys apart. It is no secret."""
        return self.derive(b"id").secret[:8].hex()


class AeadCipher:
    """AES-GCM for data that is written in whole pieces, also at the same place again and again.

    Each piece carries its nonce. Nonces count up from a random number of 96 bits, so none comes twice, whatever a crash
    has lost. A piece opens only at the place for which it was sealed.
    """

    def __init__(self, key: Key, piece_bytes: int = 4096) -> None:
        from cryptography.exceptions import InvalidTag
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        self._cipher, self._refusal = AESGCM(key.secret), InvalidTag
        self._nonces = itertools.count(secrets.randbelow(2**96 - 2**64))
        self._plain_bytes = piece_bytes
        self._stored_bytes = piece_bytes + SEAL_BYTES

    def seal(self, data: bytes, place: bytes = b"") -> bytes:
        nonce = next(self._nonces).to_bytes(_NONCE_BYTES)
        return nonce + self._cipher.encrypt(nonce, data, place)

    def open(self, sealed: bytes | memoryview, place: bytes = b"") -> bytes | None:
        """None if the piece is damaged, or of another key or place."""
        try:
            return self._cipher.decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], place)
        except (self._refusal, ValueError):
            return None

    def seal_pieces(self, data: bytes, offset: int = 0) -> bytes:
        """`offset`: where the data begins in a row of pieces. Only the last piece of the row may be shorter."""
        size = self._plain_bytes
        places = enumerate(range(0, len(data), size), offset // size)
        return b"".join([self.seal(data[at : at + size], number.to_bytes(8)) for number, at in places])

    def open_pieces(self, stored: bytes | memoryview, offset: int = 0) -> bytes:
        """The reverse of `seal_pieces`. A damaged piece reads as zeros, so the caller's checksums find it."""
        view, size, found = memoryview(stored), self._stored_bytes, []
        for number, at in enumerate(range(0, len(view), size), offset // self._plain_bytes):
            piece = view[at : at + size]
            found.append(self.open(piece, number.to_bytes(8)) or bytes(max(0, len(piece) - SEAL_BYTES)))
        return b"".join(found)

    def stored_range(self, offset: int, size: int) -> tuple[int, int]:
        """Offset and size of the stored pieces that hold these plain bytes."""
        first, end = offset // self._plain_bytes, -(-(offset + size) // self._plain_bytes)
        return first * self._stored_bytes, (end - first) * self._stored_bytes


class KeyStream:
    """AES-CTR for a file that only grows, by any number of bytes. Sizes and offsets stay as they are.

    The offset is the nonce. So a key must serve only one file, and no offset may be written twice.
    """

    def __init__(self, key: Key) -> None:
        from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

        self._cipher = Cipher(algorithms.AES(key.secret), modes.CTR(bytes(_BLOCK_BYTES))).encryptor()
        self._at = 0

    def apply(self, offset: int, data: bytes) -> bytes:
        """Encrypt or decrypt."""
        if offset != self._at:
            block, within = divmod(offset, _BLOCK_BYTES)
            self._cipher.reset_nonce(block.to_bytes(_BLOCK_BYTES))
            self._cipher.update(bytes(within))
        self._at = offset + len(data)
        return self._cipher.update(data)
