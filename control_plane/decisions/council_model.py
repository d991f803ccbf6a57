"""What the metadata keeps about the council: the machines that run etcd and a control plane."""

from dataclasses import dataclass, field
from typing import Final

SEATS: Final = 3
ETCD_PORT: Final = 18
ETCD_PEER_PORT: Final = 19
"""Counted from the base port."""


@dataclass(frozen=True, slots=True)
class Seat:
    machine: str
    url: str
    """Where the other members of etcd reach this one."""
    number: int = 0
    """etcd's id of the member; 0 for the first seat. A machine that gets a new number begins without data."""
    votes: bool = False
    """It has caught up with the others."""


@dataclass(frozen=True, slots=True)
class Council:
    seats: tuple[Seat, ...] = ()
    authority: str = ""
    authority_key: str = field(default="", repr=False)
    """etcd has an authority of its own, so a machine's usual certificate does not open it."""
    in_etcd: bool = False
    """Only the metadata in etcd says so."""
    prolonged: tuple[int, ...] = ()
    """The volumes whose writers may hold a lease from a control plane. For all others a new leader need not wait."""
    files: tuple[tuple[str, bytes], ...] = field(default=(), repr=False)
    """Names and contents of the files that the next leader needs in its folder."""

    def seat_of(self, machine: str) -> Seat | None:
        return next((each for each in self.seats if each.machine == machine), None)
