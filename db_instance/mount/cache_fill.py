"""Fills the local cache around the reads that the fast path has sent to storage, at the rate that idle CPU allows."""

import asyncio
from collections.abc import Callable, Iterable
from math import ceil
from typing import Final

from db_instance.fast_path.remote_reads import Miss
from db_instance.mount.read_ahead import FilePart, MissedParts
from db_instance.volume_io.volume_files import VolumeFiles
from runtime.system.idle_cpu import idle_cpu_s
from volume.limits import READ_PAGES_MAX
from volume_client.reading.storage_access import StorageAccess

_STEP_S: Final = 0.02

_PARTS_MIN: Final = 0.25
"""A step fetches this many parts on average even without idle CPU, so that a busy instance gets warm, too."""

_PARTS_MAX: Final = 12
_PART_CPU_S: Final = 0.005
"""About what a part costs the instance and its storage node, which may share their cores."""

_ATTEMPTS_MAX: Final = 32
"""A step examines at most this many parts. Those for which the cache has no free slots are dropped."""

_WAITING_MAX: Final = 1024


class CacheFill:
    """The parts of files that wait to be fetched, and the timer that paces them."""

    def __init__(
        self, files: VolumeFiles, missed_parts: MissedParts, idle_s: Callable[[], float] = idle_cpu_s
    ) -> None:
        self._files = files
        self._missed_parts = missed_parts
        self._idle_s = idle_s
        self._waiting: dict[tuple[int, FilePart], None] = {}
        self._fraction = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def on_misses(self, misses: Iterable[Miss]) -> None:
        if (local := self._files.volume.runs.local) and local.gives_way:
            return
        for miss in misses:
            if len(self._waiting) >= _WAITING_MAX:
                break
            if part := self._missed_parts.before_read(*miss) or self._missed_parts.on_miss(*miss):
                self._waiting[miss[0], part] = None
        if self._timer is None and self._waiting:
            self._schedule(_PARTS_MIN, 1, self._idle_s())

    def _schedule(self, parts: float, steps: int, idle_s: float) -> None:
        self._timer = asyncio.get_running_loop().call_later(steps * _STEP_S, self._step, parts, steps, idle_s)

    def _step(self, parts: float, steps: int, idle_before_s: float) -> None:
        """Halve the number of parts, and add those for which the idle time of a step would have sufficed.

        Each timer stops a run of the fast path, so the steps that would fetch nothing are joined with the next one.
        """
        self._timer, idle_s = None, self._idle_s()
        spare_s = max(0.0, idle_s - idle_before_s) / steps  # the total falls if the process loses a core
        parts = min(_PARTS_MAX, max(_PARTS_MIN, parts / 2) + spare_s / _PART_CPU_S)
        whole, self._fraction = divmod(self._fraction + steps * parts, 1)
        self._fetch(min(_PARTS_MAX, int(whole)))
        if self._waiting:
            self._schedule(parts, ceil((1 - self._fraction) / parts), idle_s)

    def _fetch(self, parts: int) -> None:
        """Begin to fetch waiting parts, until this many are in flight."""
        if (storage := StorageAccess.of(self._files.volume.runs.places())) is None:
            self._waiting.clear()  # a rebase is under way
            return
        for _ in range(_ATTEMPTS_MAX):
            if not self._waiting or storage.batcher.pages_in_flight >= parts * READ_PAGES_MAX:
                break
            ino, part = oldest = next(iter(self._waiting))
            del self._waiting[oldest]
            self._files.fill_local_cache(ino, *part)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
