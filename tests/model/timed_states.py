"""The history profile's clusters, and the rules by which it judges each answer to a request for a time."""

import json
import math
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from subprocess import CompletedProcess
from typing import Final, NamedTuple

from tests.harness.waiting import wait_until
from tests.model.clients import Clients, committed_rows
from tests.model.commits import Bounds, CommitLedger, check_rows
from tests.model.deployment import Deployment
from tests.model.ledger import Rows, Violation
from tests.model.printed import NamedTime, named_time, times_in

Result = CompletedProcess[str]
Request = Callable[[NamedTime], Result]
"""Runs a command for a time. If it succeeds, the function also checks the state."""

_REFUSALS_MAX: Final = 6
"""The budget may remove a time between the refusal that names it and the next command, but not this often."""


class WayBack(NamedTuple):
    """A printed command, and the state to which it must return."""

    arguments: list[str]
    rows: Bounds


@dataclass
class BusyCluster:
    """A cluster whose clients commit all the time."""

    name: str
    ledger: CommitLedger
    clients: Clients
    way_back: WayBack | None = None
    """The newest one."""
    backup: Path | None = None
    backed_up_s: tuple[float, float] = (math.inf, math.inf)
    """The backup must have the times in this range."""

    def in_backup(self, time_s: float) -> bool:
        """During a switch, a cluster has no writer, so its backup may have a gap."""
        return self.backed_up_s[0] <= time_s <= self.backed_up_s[1] and len(self.ledger.at(time_s)) == 1

    def any_time(self, rng: Random, since_s: float = 0.0) -> NamedTime:
        """Half of the times are close to a switch or to the present, where mistakes are likeliest."""
        first_s, now_s = max(since_s, self.ledger.since_s) + 0.001, time.time()
        edges = [it for each in self.ledger.volumes[1:] for it in (each.since_s, each.since_s + 1)]
        near_s = rng.choice([now_s, *(each for each in edges if each > first_s)]) + rng.uniform(-1, 0.5)
        return named_time(min(max(first_s, rng.choice([near_s, rng.uniform(first_s, now_s)])), now_s))

    def check_present(self) -> None:
        self.clients.wait_for_commit()
        with self.clients.paused():
            found = committed_rows(self.clients.connect)
            check_rows("wrong rows", self.name, [self.ledger.current.at()], found)

    def check_state(self, what: str, at: NamedTime, found: Rows) -> None:
        if at.time_s >= self.ledger.since_s:  # a refusal may name a time before the first client
            check_rows("wrong state", f"{what} of {self.name} at {at.text}", self.ledger.at(at.time_s), found)


@dataclass
class TimedStates:
    """What the history profile knows about its deployment."""

    region: Deployment
    clusters: dict[str, BusyCluster] = field(default_factory=dict)
    """`main` comes first."""
    snapshots: dict[str, Sequence[Bounds]] = field(default_factory=dict)
    cut_until_s: float = 0.0
    """A tiny budget may have removed the times before this one. It is infinite while there is such a budget."""
    counts: Counter[str] = field(default_factory=Counter)

    def add(self, name: str, rows: Rows) -> BusyCluster:
        ledger = CommitLedger(rows, time.time())
        self.clusters[name] = BusyCluster(name, ledger, Clients(self.region.writer_of(name), ledger))
        self.clusters[name].clients.wait_for_commit()
        return self.clusters[name]

    def ask(self, request: Request, at: NamedTime, *, must_work: bool, from_backup: Request | None) -> bool:
        """Request a time, and return whether it was answered. After a refusal, request each time that it names.

        `from_backup` requests those that are offered only for a clone.
        """
        result = request(at)
        self.counts["refused" if result.returncode else "answered"] += 1
        if not result.returncode:
            return True
        if must_work:
            raise Violation("a kept time is refused", f"{at.text}: {result.stdout}")
        for offered in _offered(result, at):
            if chosen := from_backup if offered.needs_backup else request:
                self._follow(chosen, offered, result)
        return False

    def _follow(self, request: Request, at: NamedTime, refusal: Result) -> None:
        for _ in range(_REFUSALS_MAX):
            wait_until(lambda at=at: time.time() > at.time_s, f"the named time {at.text}", 5)
            if not (result := request(at)).returncode:
                self.counts["named times followed"] += 1
                return
            later = [each for each in _offered(result, at) if each.time_s > at.time_s]
            if not later or at.time_s >= self.cut_until_s:
                break
            at, refusal = later[0], result
        raise Violation("a named time is refused", f"after\n{refusal.stderr}{at.text} gives\n{result.stderr}")

    def is_kept(self, at: NamedTime) -> bool:
        return at.time_s >= self.cut_until_s

    def restore_point(self, cluster: BusyCluster, at: NamedTime) -> Result:
        """A request that starts no engine: the restore point must not be older than an acknowledged commit."""
        result = self.region.execute("backtrack", at.text, "--cluster", cluster.name, "--dry-run", "--json")
        if not result.returncode:
            point_s = json.JSONDecoder().raw_decode(result.stdout)[0]["time_s"]
            needed_s = min(
                (it.last_began_s(at.time_s) for it in cluster.ledger.volumes_at(at.time_s)), default=0
            )
            if not needed_s <= point_s <= at.time_s + 1e-6:
                raise Violation(
                    "wrong restore point",
                    f"{cluster.name} at {at.text} would return to {named_time(point_s).text}, but a commit"
                    f" that began at {named_time(needed_s).text} was acknowledged by then",
                )
        return result


def _offered(refusal: Result, asked: NamedTime) -> list[NamedTime]:
    """The times that a refusal names, without the requested one, which it may repeat with fewer digits."""
    found = [
        each
        for each in times_in(refusal.stderr)
        if each.time_s not in (math.floor(asked.time_s), math.floor(1000 * asked.time_s) / 1000, asked.time_s)
    ]
    if not found:
        raise Violation("a refusal names no other time", f"{asked.text}: {refusal.stdout}")
    return found
