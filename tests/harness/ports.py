"""Ports for the programs that tests start."""

import functools
import itertools
import random
import socket
from contextlib import suppress
from typing import Final

_FIRST, _END = 20_000, 31_000
"""Below the range that the system gives to clients."""

_PART_SIZE: Final = 1000
"""Each test process of the machine has its own part of the range, because a killed program needs its ports again."""

_offsets: Final = itertools.count(random.randrange(_PART_SIZE))


def free_ports(count: int) -> int:
    """The first of `count` ports in a row on which nobody listens.

    Calls take consecutive ports, because a program may listen only after the next call.
    """
    begin, _ = _own_part()
    while True:
        ports = [begin + next(_offsets) % _PART_SIZE for _ in range(count)]
        if ports[-1] - ports[0] == count - 1 and all(map(_is_free, ports)):
            return ports[0]


@functools.cache
def _own_part() -> tuple[int, socket.socket | None]:
    """Its first port, and an abstract socket that locks it until the process exits. If all are locked, any part."""
    parts = range(_FIRST, _END, _PART_SIZE)
    lock = socket.socket(socket.AF_UNIX)
    for begin in parts:
        with suppress(OSError):
            lock.bind(f"\0sixfold-test-ports-{begin}")
            return begin, lock
    lock.close()
    return random.choice(parts), None


def _is_free(port: int) -> bool:
    with socket.socket() as taker:
        taker.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            taker.bind(("", port))
        except OSError:
            return False
        return True
