"""Ports for the programs that tests start."""

import itertools
import os
import random
import socket
from typing import Final

_FIRST, _END = 20_000, 31_000
"""Below the range that the system gives to clients."""

_TEST_PROCESSES: Final = 8
"""So many test processes at once take ports from different parts of the range."""

_PART_SIZE: Final = (_END - _FIRST) // _TEST_PROCESSES
_offsets: Final = itertools.count(random.randrange(_PART_SIZE))


def free_ports(count: int) -> int:
    """The first of `count` ports in a row on which nobody listens.

    Calls take consecutive ports, because a program may listen only after the next call.
    """
    part = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")) % _TEST_PROCESSES
    begin = _FIRST + part * _PART_SIZE
    while True:
        ports = [begin + next(_offsets) % _PART_SIZE for _ in range(count)]
        if ports[-1] - ports[0] == count - 1 and all(map(_is_free, ports)):
            return ports[0]


def _is_free(port: int) -> bool:
    with socket.socket() as taker:
        taker.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            taker.bind(("", port))
        except OSError:
            return False
        return True
