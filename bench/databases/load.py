"""Fills a table by COPY, as fast as one client can.

A row is about 400 bytes of text. By default three quarters of it are random, and hardly compressible. Where only
the number of pages matters, a row is all words, so that six copies of a large table fit on one disk.
"""

import base64
import random
import time
from functools import cache
from itertools import cycle
from typing import Any, Final

import psycopg

TABLE: Final = "bench_item"
SETUP: Final = f"""
CREATE TABLE {TABLE} (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    amount bigint NOT NULL,
    body text NOT NULL
)"""
RANDOM_BYTES: Final = 225
"""In Base64, these are 300 characters."""

WORDS: Final = [
    "storage",
    "quorum",
    "segment",
    "redo",
    "log",
    "page",
    "commit",
    "zone",
    "copy",
    "reader",
    "writer",
    "epoch",
    "volume",
]
WORDS_IN_ROW: Final = 16
PIECE_BYTES: Final = 1 << 20
PIECES: Final = 16
"""The client sends these pieces repeatedly, because generating rows would cost more than PostgreSQL's side of the COPY."""

SEED: Final = 6


def copy_rows(
    connection: psycopg.Connection[Any], size_bytes: int, random_bytes: int = RANDOM_BYTES
) -> float:
    """Add about this many bytes of rows in one transaction. Return the seconds that it took."""
    pieces, left = cycle(_pieces(random_bytes)), size_bytes
    began_s = time.monotonic()
    with connection.cursor().copy(f"COPY {TABLE} (amount, body) FROM STDIN") as copy:
        while left > 0:
            piece = next(pieces)
            copy.write(piece)
            left -= len(piece)
    return time.monotonic() - began_s


@cache
def _pieces(random_bytes: int) -> list[bytes]:
    rng = random.Random(SEED)
    return [_piece(rng, random_bytes) for _ in range(PIECES)]


def _piece(rng: random.Random, random_bytes: int) -> bytes:
    rows, words = bytearray(), WORDS_IN_ROW if random_bytes else WORDS_IN_ROW * 4
    while len(rows) < PIECE_BYTES:
        noise = base64.b64encode(rng.randbytes(random_bytes)).decode()
        rows += f"{rng.getrandbits(40)}\t{noise} {' '.join(rng.choices(WORDS, k=words))}\n".encode()
    return bytes(rows)
