"""Stores the audit log in the metadata, so that the next leader has it.

A change is logged before it starts, and again with its result. Refusals cause at most one write a second.
While the metadata cannot be written, entries are buffered in memory and requests continue. Each entry is also
an event in the process's log.
"""

import asyncio
from collections.abc import Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from prometheus_client import CollectorRegistry
from prometheus_client.core import Metric

from cluster.security.roles import Principal
from control_plane.metadata.metadata import Metadata
from control_plane.state.audit_entries import ENTRIES_MAX, AuditCategory, AuditEntry, printable, with_entries
from runtime.clock import Clock
from runtime.logs import get_logger
from runtime.loops import ErrorLog, Signal
from runtime.metrics import counter
from volume.errors import VolumeError

events = get_logger("control")

_FLUSH_INTERVAL_S: Final = 1.0
_DEDUP_WINDOW_S: Final = 60.0
"""For this long, repetitions of a refusal are counted in one entry."""

_KINDS_MAX: Final = 100
"""Beyond this many distinct refusals of one category within _DEDUP_WINDOW_S, the rest share a single entry."""


class AuditedRequest(NamedTuple):
    """A request to audit: who sent it, from where, through which service, and what it asks for."""

    who: Principal
    address: str
    via: str
    what: str


class AuditLog:
    """The writer of the audit log, and the collector of its metric."""

    def __init__(self, metadata: Metadata, clock: Clock, registry: CollectorRegistry) -> None:
        self._metadata = metadata
        self._clock = clock
        self._number = 0
        self._pending: dict[int, AuditEntry] = {}
        self._has_pending = Signal()
        self._recent: dict[AuditEntry, tuple[int, AuditEntry]] = {}
        """The refusals since `_recent_since_s`, keyed by their entry without its time."""
        self._recent_since_s = 0.0
        self._refusals = {"stranger": 0, "person": 0}
        registry.register(self)

    def collect(self) -> Iterator[Metric]:
        yield counter(
            "refusals", "Denied requests; `sixfold security audit` lists them", self._refusals, by=["of"]
        )

    async def begin(self, attempt: AuditedRequest) -> tuple[int, AuditEntry]:
        number, entry = self._new(_entry_for(attempt, AuditCategory.CHANGES, "begun"))
        await self.store()
        return number, entry

    def end(self, number: int, entry: AuditEntry, result: str, reason: str = "") -> None:
        self._put(number, ended := replace(entry, result=result, reason=reason))
        _log(ended)

    def refuse(self, attempt: AuditedRequest, reason: str) -> None:
        category = AuditCategory.REFUSALS if attempt.who.right else AuditCategory.UNAUTHENTICATED
        self._refusals["person" if attempt.who.right else "stranger"] += 1
        self._count(_entry_for(attempt, category, "refused", reason))

    async def repeated_change(self, attempt: AuditedRequest, result: str, reason: str = "") -> None:
        """Log a request that its caller repeats until the change is complete."""
        if self._count(_entry_for(attempt, AuditCategory.CHANGES, result, reason)) == 1:
            await self.store()

    def _count(self, kind: AuditEntry) -> int:
        if self._clock.monotonic() - self._recent_since_s > _DEDUP_WINDOW_S or not self._recent:
            self._recent, self._recent_since_s = {}, self._clock.monotonic()
        if (
            kind not in self._recent
            and sum(each.category is kind.category for each in self._recent) >= _KINDS_MAX
        ):
            kind = _entry_for(
                AuditedRequest(Principal(""), "", "", "various"),
                kind.category,
                kind.result,
                "too many to list",
            )
        if kind in self._recent:
            number, entry = self._recent[kind]
            self._recent[kind] = self._put(number, replace(entry, count=entry.count + 1))
        else:
            self._recent[kind] = self._new(kind)
        return self._recent[kind][1].count

    def _new(self, entry: AuditEntry) -> tuple[int, AuditEntry]:
        """Add an entry. Its number is its time in microseconds, so the next leader needs no counter."""
        now_s = self._clock.now()
        self._number = max(self._number + 1, round(now_s * 1e6))
        _log(entry)
        return self._put(self._number, replace(entry, time_s=now_s))

    def _put(self, number: int, entry: AuditEntry) -> tuple[int, AuditEntry]:
        self._pending[number] = entry
        if len(self._pending) > sum(ENTRIES_MAX.values()):
            self._pending = with_entries({}, self._pending)
        self._has_pending.set()
        return number, entry

    async def lines(self) -> list[AuditEntry]:
        """Return all entries, oldest first."""
        return list(with_entries((await self._metadata.state()).audit, self._pending).values())

    async def store(self) -> None:
        if not (lines := dict(self._pending)):
            return

        def current() -> dict[int, AuditEntry]:
            return {number: entry for number, entry in lines.items() if self._pending.get(number) is entry}

        with ErrorLog("audit.not_stored", VolumeError, OSError):
            await self._metadata.change(lambda it: replace(it, audit=with_entries(it.audit, current())))
            for number in current():
                del self._pending[number]

    async def run(self) -> None:
        while await self._has_pending.until(lambda: self._pending):
            await self.store()
            await asyncio.sleep(_FLUSH_INTERVAL_S)


def _entry_for(attempt: AuditedRequest, category: AuditCategory, result: str, reason: str = "") -> AuditEntry:
    who, address, via, what = attempt
    name, token, address, via, what = map(printable, (who.name, who.key_id, address, via, what))
    return AuditEntry(0, category, name, token, address, via, what, printable(result), printable(reason))


def _log(entry: AuditEntry) -> None:
    about = {name: getattr(entry, name) for name in ("who", "token", "address", "via", "what", "reason")}
    events.info("audit", result=entry.result, **about)
