"""Content that compresses well, hardly, or not at all."""

import random
from collections.abc import Callable
from typing import Final

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

_LETTERS: Final = b"eeeetttaaooiinnsshrdlcumwfgypb"
_WORDS: Final = [bytes(random.Random(seed).choices(_LETTERS, k=2 + seed % 8)) for seed in range(500)]


def _text(rng: random.Random, size: int) -> bytes:
    return b" ".join(rng.choices(_WORDS, k=size))[:size]


def _encrypted(rng: random.Random, size: int) -> bytes:
    return AESGCM(bytes(32)).encrypt(rng.randbytes(12), _text(rng, size), None)[:size]


CONTENTS: Final[dict[str, Callable[[random.Random, int], bytes]]] = {
    "zeros": lambda rng, size: bytes(size),
    "text": _text,
    "digits": lambda rng, size: rng.randbytes(size).hex().encode()[:size],
    "noise": lambda rng, size: rng.randbytes(size),
    "encrypted": _encrypted,
}
