"""Chooses the default of `commit_delay` while the storage nodes' disks are saturated. Pure.

Each sync of the WAL takes a request from four nodes, which reads could use. PostgreSQL waits only if `commit_siblings`
other transactions are open, so a lone commit is as quick as ever.

A sync costs the instance and four nodes about as much CPU as a TPC-B transaction costs the engine, so there is a
short delay on other disks too. MySQL's equivalent would also delay a lone client, so it stays off.
"""

from typing import Final

_REQUESTS: Final = 4
"""A commit waits for as long as a disk needs for this many requests. With twice as many, the disks begin to idle."""

_DELAY_US_MIN: Final = 1000
_DELAY_US_MAX: Final = 20_000

_CHANGE_FACTOR: Final = 2
"""Each change reloads the server's configuration, so smaller ones are left out."""


def commit_delay_us(requests_per_s: float, current_us: int) -> int:
    """Return the delay for saturated disks that complete this many requests. 0 stands for none, and for the usual delay."""
    wanted_us = min(_DELAY_US_MAX, round(1e6 * _REQUESTS / requests_per_s)) if requests_per_s else 0
    if current_us / _CHANGE_FACTOR < wanted_us < current_us * _CHANGE_FACTOR:
        return current_us
    return wanted_us if wanted_us >= _DELAY_US_MIN else 0
