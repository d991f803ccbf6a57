"""The stored records of the etcd cluster, whose machines each run etcd and a control plane. Pure."""

from dataclasses import dataclass, field
from typing import Final

ETCD_MEMBERS: Final = 3


@dataclass(frozen=True, slots=True)
class EtcdMemberRecord:
    """A member of the etcd cluster, as the metadata records it."""

    machine: str
    url: str
    """Where the other members of etcd reach this one."""
    number: int = 0
    """etcd's member id; 0 for the first member. A machine that gets a new id starts with no etcd data."""
    votes: bool = False
    """The member has caught up with the others, and is no longer a learner."""


@dataclass(frozen=True, slots=True)
class EtcdCluster:
    """The stored state of the etcd cluster: its members, its CA, and what the next leader needs."""

    members: tuple[EtcdMemberRecord, ...] = ()
    authority: str = ""
    authority_key: str = field(default="", repr=False)
    """etcd has its own CA, so a machine's ordinary certificate gives no access to it."""
    in_etcd: bool = False
    """True only in the copy of the metadata that is in etcd."""
    extended_leases: tuple[int, ...] = ()
    """The volumes whose writers may hold a lease from a control plane. A new leader waits only for these."""
    files: tuple[tuple[str, bytes], ...] = field(default=(), repr=False)
    """The names and contents of the files that the next leader needs in its directory."""

    def etcd_member_of(self, machine: str) -> EtcdMemberRecord | None:
        return next((each for each in self.members if each.machine == machine), None)


@dataclass(frozen=True, slots=True)
class EtcdMember:
    """A member of the etcd cluster, as etcd reports it."""

    id: int
    url: str
    votes: bool
    has_started: bool = True
