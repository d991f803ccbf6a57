"""What the control plane and the members of a writer group tell each other.

In a *writer group* every instance writes, each on a volume of its own, and a majority must agree on each transaction.
A *run* is one start of a member's engine. A run enters the group at most once; a member that falls out begins a new run.
A *generation* lasts as long as the group keeps a majority. One run *founds* it, and the others join.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

MEMBERS_MIN: Final = 3
MEMBERS_MAX: Final = 9

INCOMPATIBLE_TABLES_MAX: Final = 1000
"""The check before a cluster becomes a group reports at most this many problems."""


class MemberState(StrEnum):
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
    id: str
    sql: str
    address: str
    """Where the engines of the other members reach this one."""


@dataclass(frozen=True, slots=True)
class GroupBootstrap:
    """One run fetches what the other members have, and then begins a generation."""

    run: str
    positions: tuple[tuple[str, str], ...]
    """By member: the transactions that it has. Only the engine knows what the text means."""


@dataclass(frozen=True, slots=True)
class GroupAssignment:
    identity: str
    """Another one after each backtrack, so that no name of a transaction is used twice."""
    generation: int
    volume: str
    """The name of the member's own volume."""
    peers: tuple[Peer, ...]
    """All members, always in the same order."""
    founding: GroupBootstrap | None = None
    joins: str = ""
    """The run that may join now."""

    @property
    def seats(self) -> tuple[str, tuple[Peer, ...]]:
        """What an engine must know at its start."""
        return self.identity, self.peers


def majority_of(members: int) -> int:
    return members // 2 + 1
