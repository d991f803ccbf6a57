"""The state that the regions of a global database exchange with each other and with their instances.

A *position* is a point in the engine's log, as text. Only an engine can parse or compare positions.
"""

from dataclasses import dataclass
from typing import Final, NamedTuple

from volume.ids import MAIN_VOLUME

SECONDARY_REGIONS_MAX: Final = 5
"""Together with 15 readers, they take all of a PostgreSQL writer's 20 WAL senders."""

NEEDS_NO_LOG: Final = "-"
"""Stands for the position of a secondary region that will start from a new fork, so no log is retained for it."""


def receives_nothing(error: str, *, log_is_gone: bool) -> str:
    """Return the problem of a secondary region that cannot replicate. `error` is the engine's last one, if any."""
    if log_is_gone:
        return (
            "receives nothing: the primary no longer has the log that it needs. Stop that region, and run"
            " `sixfold regions follow` with an empty --dir and the same address"
        )
    return f"receives nothing: {error or 'it connects'}"


def cluster_option(cluster: str) -> str:
    """Return the option, with a leading space, that a suggested command needs to act on this cluster."""
    return "" if cluster in ("", MAIN_VOLUME) else f" --cluster {cluster}"


@dataclass(frozen=True, slots=True)
class Region:
    """A cluster, and where the other regions reach its cluster endpoint and its control plane."""

    name: str
    sql: str
    control: str


@dataclass(frozen=True, slots=True)
class PrimaryTerm:
    """A period during which one region is the primary."""

    term: int
    id: str
    """A random id, because two regions that cannot reach each other may be promoted with the same term number."""
    primary: str
    since_s: float
    cut_s: float = 0.0
    """After a promotion: the time on the old primary's clock up to which the new one had all commits. 0 if none
    were lost."""
    begun: bool = False
    """True once the primary has served clients."""
    divergence: str = ""
    """The divergence point: the position from which the primary writes its own history. It is known once the term
    has begun."""

    @property
    def is_undecided(self) -> bool:
        """True if commits may have been lost, and the new primary has not reported its divergence point yet."""
        return bool(self.cut_s) and not self.begun


@dataclass(frozen=True, slots=True)
class GlobalTopology:
    """The regions of a global database and the history of its primaries, on which all regions agree.

    Only the primary, or a region that is promoted, changes it.
    """

    id: str
    regions: tuple[Region, ...]
    primary_terms: tuple[PrimaryTerm, ...]
    """The oldest first."""
    user: str
    """The database role with which secondary regions log in to the primary."""
    revision: int = 0
    max_lag_s: float = 0.0
    """Commits wait while every secondary region lags by more than this. With 0, they never wait."""

    @property
    def primary_term(self) -> PrimaryTerm:
        return self.primary_terms[-1]

    @property
    def primary(self) -> Region:
        return next(each for each in self.regions if each.name == self.primary_term.primary)

    def region(self, name: str) -> Region | None:
        return next((each for each in self.regions if each.name == name), None)

    @property
    def mark(self) -> str:
        """The mark that a volume gets when its log is known to be a part of the current primary's history."""
        return f"{self.id}/{self.primary_term.id}"

    def divergences_since(self, mark: str) -> list[str] | None:
        """Return the positions that the log of a volume with this mark must not exceed; None if its whole term was
        abandoned."""
        database, _, primary_term = mark.partition("/")
        for at, each in enumerate(self.primary_terms):
            if each.id == primary_term if database == self.id else each.term == 1:
                return [later.divergence for later in self.primary_terms[at + 1 :] if later.cut_s]
        return None


@dataclass(frozen=True, slots=True)
class RegionState:
    """One region's name and state in a global database, with its copy of the topology."""

    own: str = ""
    topology: GlobalTopology | None = None
    serial: int = 0
    """Increases with each change."""
    pause: int = 0
    """While the primary has stopped writes for a switchover: the serial at which that began. Otherwise 0."""
    back_to_s: float = 0.0
    """If this region has commits that the primary lacks, they are later than this time."""
    authorities: tuple[tuple[str, str], ...] = ()
    """By region: the CA certificates of its engines, as PEM. A region on loopback has none."""

    @property
    def primary_authority(self) -> str:
        return dict(self.authorities).get(self.topology.primary_term.primary, "") if self.topology else ""

    @property
    def follows(self) -> bool:
        return self.topology is not None and self.topology.primary_term.primary != self.own

    @property
    def others(self) -> tuple[Region, ...]:
        return tuple(each for each in self.topology.regions if each.name != self.own) if self.topology else ()

    @property
    def restart_key(self) -> tuple[object, ...]:
        """The parts of the state whose change requires a restart of the region's writer engine."""
        topology = self.topology
        if topology and self.follows:
            source = topology.primary.sql, topology.user, self.primary_authority
            return topology.mark, *source, topology.primary_term.is_undecided
        return topology.mark if topology and topology.primary_term.term > 1 else "", self.pause

    @property
    def last_cut(self) -> str:
        """The id of the last promotion of another region. A reader that was started before it may show lost commits."""
        primary_terms = reversed(self.topology.primary_terms) if self.topology else ()
        return next((each.id for each in primary_terms if each.cut_s and each.primary != self.own), "")


NO_REGION_STATE: Final = RegionState()
"""The state of a cluster that has never had another region."""


class RegionFacts(NamedTuple):
    """What a region reports about itself besides its progress. MeetReply in proto/regions.proto has the fields."""

    cluster: str = ""
    lacks_backup: bool = False
    authority: str = ""


class Progress(NamedTuple):
    """The replication progress of a region's writer."""

    serves: bool = False
    position: str = ""
    problem: str = ""
    """Why the writer does not serve, or receives nothing from the primary."""
    complete_s: float = 0.0
    """Secondary region only: it has all commits up to this time on the primary's clock."""
    lag_s: float = 0.0
    lag_bytes: int = 0
    diverged: bool = False
    """Secondary region only: True if its volume has log that the primary lacks."""
    divergence: str = ""
    """New primary only: its divergence point, as in PrimaryTerm."""
    holds_commits: bool = False
    paused: bool = False
    """Primary only: True if its engine has stopped for a switchover. `position` is empty unless the shutdown was clean."""
    reached: bool = False
    """True if the writer has the log up to the position that the request has named."""
    mismatch: str = ""
    """Secondary region only: says which table differs from the primary's, although both have the same log."""
    unchecked: str = ""
    """Secondary region only: a table that it has built, and not yet compared with the primary's."""
    shuts_down: bool = False
    """True while the writer's clean shutdown is in progress."""
