"""What the regions of a global database tell each other, and their instances.

A *position* is a place in the engine's log, as text. Only an engine can read or compare positions.
"""

from dataclasses import dataclass
from typing import Final, NamedTuple


@dataclass(frozen=True, slots=True)
class Region:
    """A cluster, and where the other regions reach its cluster endpoint and its control plane."""

    name: str
    sql: str
    control: str


@dataclass(frozen=True, slots=True)
class PrimaryTerm:
    """The time in which one region is the primary."""

    term: int
    id: str
    """Random: two regions that cannot reach each other may be promoted in the same term."""
    primary: str
    since_s: float
    cut_s: float = 0.0
    """Of a promotion: the new primary had all commits up to this time of the old primary's clock. 0: it had all."""
    begun: bool = False
    """The primary has answered clients."""
    parting: str = ""
    """The position from which the primary writes its own history. It is known once the reign has begun."""

    @property
    def is_undecided(self) -> bool:
        """Commits may be lost, and the new primary has not said yet which."""
        return bool(self.cut_s) and not self.begun


@dataclass(frozen=True, slots=True)
class GlobalTopology:
    """What all regions agree on. Only the primary changes it, or a region that is promoted."""

    id: str
    regions: tuple[Region, ...]
    reigns: tuple[PrimaryTerm, ...]
    """The oldest first."""
    user: str
    """The role with which followers log in to the primary."""
    revision: int = 0
    max_lag_s: float = 0.0
    """Commits wait while every follower is further behind. 0: they never wait."""

    @property
    def primary_term(self) -> PrimaryTerm:
        return self.reigns[-1]

    @property
    def primary(self) -> Region:
        return next(each for each in self.regions if each.name == self.primary_term.primary)

    def region(self, name: str) -> Region | None:
        return next((each for each in self.regions if each.name == name), None)

    @property
    def mark(self) -> str:
        """A volume gets this mark when its log is known to be a part of the present primary's history."""
        return f"{self.id}/{self.primary_term.id}"

    def divergences_since(self, mark: str) -> list[str] | None:
        """The positions that the log of a volume with this mark must not exceed. None: its whole reign was abandoned."""
        database, _, primary_term = mark.partition("/")
        for at, each in enumerate(self.reigns):
            if each.id == primary_term if database == self.id else each.term == 1:
                return [later.parting for later in self.reigns[at + 1 :] if later.cut_s]
        return None


@dataclass(frozen=True, slots=True)
class RegionState:
    """One region's place in a global database."""

    own: str = ""
    charter: GlobalTopology | None = None
    serial: int = 0
    """Grows with each change."""
    pause: int = 0
    """While the primary stops writing for a switchover: the serial at which that began."""
    back_to_s: float = 0.0
    """If this region has commits that the primary lacks, they are later than this time."""

    @property
    def follows(self) -> bool:
        return self.charter is not None and self.charter.primary_term.primary != self.own

    @property
    def others(self) -> tuple[Region, ...]:
        return tuple(each for each in self.charter.regions if each.name != self.own) if self.charter else ()

    @property
    def course(self) -> tuple[object, ...]:
        """When this changes, the engine of the region's writer must start again."""
        topology = self.charter
        if topology and self.follows:
            return topology.mark, topology.primary.sql, topology.user, topology.primary_term.is_undecided
        return topology.mark if topology and topology.primary_term.term > 1 else "", self.pause

    @property
    def last_cut(self) -> str:
        """The last promotion of another region. A reader that has started before it may show lost commits."""
        primary_terms = reversed(self.charter.reigns) if self.charter else ()
        return next((each.id for each in primary_terms if each.cut_s and each.primary != self.own), "")


NO_REGION_STATE: Final = RegionState()
"""Of a cluster that has never had another region."""


class Progress(NamedTuple):
    """How far the writer of a region is."""

    serves: bool = False
    position: str = ""
    problem: str = ""
    """Why it does not serve, or receives nothing from the primary."""
    complete_s: float = 0.0
    """Of a follower: it has all commits up to this time of the primary's clock."""
    lag_s: float = 0.0
    lag_bytes: int = 0
    diverged: bool = False
    """Of a follower: its volume has log that the primary lacks."""
    parting: str = ""
    """Of a new primary: see Reign."""
    holds_commits: bool = False
    paused: bool = False
    """Of a primary: its engine has ended for a switchover. `position` is empty unless the end was clean."""
    reached: bool = False
    """It has the log up to the position that the request has named."""
