"""The ledger of commits: which rows a cluster must and may have at any time, while clients commit. It performs no I/O.

All times are seconds since 1970. The test and the deployment share one clock.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.model.ledger import Rows, Violation


class Commit(NamedTuple):
    """The insertion of one row by a client."""

    row: int
    began_s: float
    acknowledged_s: float = math.inf
    """Infinite if the client got an error, so that the outcome is unknown."""
    version: str = ""
    """That of the server."""

    @property
    def is_acknowledged(self) -> bool:
        return self.acknowledged_s < math.inf


class Bounds(NamedTuple):
    """The rows that a state must have, and all that it may have."""

    least: Rows = frozenset()
    most: Rows = frozenset()

    def allows(self, found: Rows) -> bool:
        return self.least <= found <= self.most


def check_rows(kind: str, what: str, allowed: Sequence[Bounds], found: Rows) -> None:
    """Raise a Violation unless one of the bounds allows the rows. It describes the nearest ones."""
    if not any(each.allows(found) for each in allowed):
        nearest = min(allowed, key=lambda each: len(each.least - found) + len(found - each.most))
        missing, extra = sorted(nearest.least - found), sorted(found - nearest.most)
        raise Violation(
            kind,
            f"{what} lacks {len(missing)} of {len(nearest.least)} acknowledged rows {missing[:5]},"
            f" and has {len(extra)} that it must not have {extra[:5]}",
        )


@dataclass
class VolumeModel:
    """One volume of a cluster. The test cannot see the instant of a switch, so neighbours overlap in time."""

    base: Rows
    since_s: float
    """The cluster has not used it before this time."""
    until_s: float = math.inf
    """The cluster has not used it after this time."""
    commits: list[Commit] = field(default_factory=list)

    def at(self, time_s: float = math.inf) -> Bounds:
        return Bounds(
            self.base | {each.row for each in self.commits if each.acknowledged_s < time_s},
            self.base | {each.row for each in self.commits if each.began_s <= time_s},
        )

    def last_began_s(self, time_s: float = math.inf) -> float:
        """When the newest commit began that was acknowledged before this time; 0 without one."""
        return max((each.began_s for each in self.commits if each.acknowledged_s < time_s), default=0.0)


class CommitLedger:
    """The volumes that one cluster has used, in order. A time means what clients saw then."""

    def __init__(self, base: Rows, since_s: float) -> None:
        self.volumes = [VolumeModel(base, since_s)]

    @property
    def current(self) -> VolumeModel:
        return self.volumes[-1]

    @property
    def since_s(self) -> float:
        return self.volumes[0].since_s

    def volumes_at(self, time_s: float) -> list[VolumeModel]:
        return [each for each in self.volumes if each.since_s <= time_s <= each.until_s]

    def at(self, time_s: float) -> list[Bounds]:
        """One of these must allow the state at that time. There are two only during a switch."""
        return [each.at(time_s) for each in self.volumes_at(time_s)]

    def switch(self, found: Rows, began_s: float, ended_s: float, version: str = "") -> VolumeModel:
        """Enter a switch to a new volume between these times, and return the volume that was left.

        `found` are the new volume's rows while no commit is under way. A commit since `began_s` belongs to the new
        volume if it is found there. An upgrade keeps all rows, so there the server's new `version` decides.
        """
        old = self.current

        def is_new(commit: Commit) -> bool:
            if version:
                return commit.began_s >= began_s and commit.version == version
            return commit.began_s >= ended_s or (commit.began_s >= began_s and commit.row in found)

        moved = list(filter(is_new, old.commits))
        old.commits = [each for each in old.commits if not is_new(each)]
        old.until_s = min([ended_s, *(each.acknowledged_s for each in moved)])
        base = found - {each.row for each in moved}
        self.volumes.append(VolumeModel(base, max(began_s, old.last_began_s()), commits=moved))
        return old
