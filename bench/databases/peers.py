"""The replicated databases with which Sixfold is compared. Pure."""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple


class Peer(NamedTuple):
    """A primary whose commits wait for `quorum` of its `standbys`."""

    engine: str
    quorum: int
    standbys: int

    @property
    def name(self) -> str:
        return f"{self.engine}, {self.quorum} of {self.standbys}" if self.standbys else self.engine

    @property
    def folder(self) -> str:
        return f"{self.engine.lower()}-{self.standbys}"


SINGLE_POSTGRES: Final = Peer("PostgreSQL", 0, 0)
POSTGRES_PEERS: Final = (Peer("PostgreSQL", 4, 6), Peer("PostgreSQL", 1, 2))
"""Sixfold's write quorum, and the usual setup for high availability."""

MYSQL_PEERS: Final = (Peer("MySQL", 2, 2), Peer("MySQL", 3, 5))
"""Three copies, and six copies of which four have each commit."""


def chosen_peers(peers: Sequence[Peer], pattern: str, *, only_first: bool) -> list[Peer]:
    """Return the peers whose name matches."""
    return [each for each in peers if re.search(pattern, each.name)][: 1 if only_first else None]
