"""The state that the control plane and the members of a multi-writer cluster exchange.

In a *writer group* every instance writes, each to its own volume, and a majority must agree on each transaction. A
*run* is one start of a member's engine. A run joins the group at most once; a member that drops out starts a new
run. A *generation* lasts as long as the group keeps a majority. One run *bootstraps* it, and the others join.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

MEMBERS_MIN: Final = 3
MEMBERS_MAX: Final = 9

INCOMPATIBLE_TABLES_MAX: Final = 1000
"""The check before a cluster becomes multi-writer reports at most this many problems."""


class MemberState(StrEnum):
    """The state of a member's current run in the group."""

    UNKNOWN = "unknown"
    """The engine is starting, or does not answer."""
    WAITING = "waiting"
    """The run has never been in a group, so its data does not change."""
    FOUNDING = "founding"
    JOINING = "joining"
    ONLINE = "online"
    CUT_OFF = "cut off"
    """The member is in the group, but reaches no majority of it."""


@dataclass(frozen=True, slots=True)
class Peer:
    """A member of the group, and its addresses."""

    id: str
    sql: str
    address: str
    """Where the engines of the other members reach this one. On several machines, that is `sql`."""


@dataclass(frozen=True, slots=True)
class GroupBootstrap:
    """The instruction for one run to fetch the other members' transactions, and then bootstrap a generation."""

    run: str
    positions: tuple[tuple[str, str], ...]
    """Each member's set of transactions. Only the engine can parse the text."""


@dataclass(frozen=True, slots=True)
class GroupAssignment:
    """The part of a member's assignment that describes the group, and says which run may bootstrap or join it."""

    identity: str
    """The group's identity. It changes with each backtrack, so that no transaction id is used twice."""
    generation: int
    volume: str
    """The name of the member's own volume."""
    peers: tuple[Peer, ...]
    """All members, always in the same order."""
    founding: GroupBootstrap | None = None
    joins: str = ""
    """The run that may join now."""

    @property
    def membership(self) -> tuple[str, ...]:
        """The configuration that an engine needs at its start. Another member's address may change later."""
        return self.identity, *(each.id for each in self.peers)


def majority_of(members: int) -> int:
    return members // 2 + 1
