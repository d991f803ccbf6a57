"""Measures whether the block device of a directory is saturated, from the kernel's counters of all its users."""

import os
from collections.abc import Callable
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final, NamedTuple

from runtime.clock import RealClock
from runtime.system.process_identity import boot_id

_PERIOD_S: Final = 2.0

_BUSY_SHARE: Final = 0.7
_QUEUE_LENGTH: Final = 2.0
_LATENCY_S: Final = 0.003
"""A period is saturated if it exceeds all three. An SSD with room serves many requests at once, but each of them quickly."""

_HOLD_S: Final = 10.0
"""A disk counts as saturated for this long afterwards, so that work which has given way does not return at once."""


class DeviceCounters(NamedTuple):
    """The completed requests of a device, the sum of their latencies, and the time during which it had any."""

    requests: int = 0
    waited_s: float = 0.0
    busy_s: float = 0.0


class DiskUse(NamedTuple):
    """The load of a device during the last period."""

    is_saturated: bool = False
    requests_per_s: float = 0.0
    latency_s: float = 0.0
    device: str = ""
    """Identifies the device among all machines, also from within containers."""


class DiskLoad:
    """Samples a device's counters when it is asked, at most once in a period. That never waits for the device."""

    def __init__(
        self, counters: Callable[[], DeviceCounters], now: Callable[[], float], device: str = ""
    ) -> None:
        self._counters = counters
        self._now = now
        self._sampled = now(), counters()
        self._saturated_s = -inf
        self._use = DiskUse(device=device)

    def use(self) -> DiskUse:
        now_s, (before_s, before) = self._now(), self._sampled
        if (period_s := now_s - before_s) >= _PERIOD_S:
            self._sampled = now_s, self._counters()
            requests, waited_s, busy_s = (
                max(0, a - b) for a, b in zip(self._sampled[1], before, strict=True)
            )
            latency_s = waited_s / max(1, requests)
            if (
                busy_s > _BUSY_SHARE * period_s
                and waited_s > _QUEUE_LENGTH * period_s
                and latency_s > _LATENCY_S
            ):
                self._saturated_s = now_s
            self._use = DiskUse(
                now_s - self._saturated_s < _HOLD_S, requests / period_s, latency_s, self._use.device
            )
        return self._use


def load_of(folder: Path) -> DiskLoad:
    """A file system without a block device of its own, such as ZFS or Btrfs, never appears saturated."""
    device = folder.stat().st_dev
    statistics = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    name = ""
    with suppress(OSError):
        name = f"{boot_id()} {device}"
    return DiskLoad(lambda: _read_counters(statistics), RealClock().monotonic, name)


def _read_counters(statistics: Path) -> DeviceCounters:
    with suppress(OSError, ValueError):
        reads, _, _, read_ms, writes, _, _, write_ms, _, busy_ms, *_ = map(
            int, statistics.read_bytes().split()
        )
        return DeviceCounters(reads + writes, (read_ms + write_ms) / 1000, busy_ms / 1000)
    return DeviceCounters()
