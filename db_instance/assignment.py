"""What the control plane orders an instance to do."""

from dataclasses import dataclass
from enum import StrEnum

from cluster.capacity import NO_CAPACITY, Capacity
from cluster.engine import NO_DATABASE, Database
from cluster.parameters import NO_OPTIONS, ClusterParameters, Sibling
from cluster.writer_group import GroupAssignment
from db_instance.engines.engine import DesiredParameters


class Role(StrEnum):
    NONE = ""
    """No orders have come yet."""
    WRITER = "writer"
    READER = "reader"


@dataclass(frozen=True, slots=True)
class Assignment:
    """One instance writes, and all others read what it writes."""

    term: int = 0
    """Grows with each new writer."""
    writer: str = ""
    """The name of the instance that writes; empty before the first orders."""
    writer_address: str = ""
    """Where other instances ask the writer."""
    writer_sql: str = ""
    """Where the writer's engine listens."""
    alone: bool = False
    """No engine of an older writer runs any more. So the new writer need not wait until the old lease is over."""
    renews: str = ""
    """The reader whose turn it is to begin again on a new view."""
    database: Database = NO_DATABASE
    group: GroupAssignment | None = None
    """Set if the instance is one of several writers. Then `writer` is the instance itself."""
    options: ClusterParameters = NO_OPTIONS
    restarts: int = 0
    """When this grows, the engine starts again."""
    siblings: tuple[Sibling, ...] = ()
    reached_at: tuple[str, ...] = ()
    capacity: Capacity = NO_CAPACITY

    def desired_parameters(self, instance: str) -> DesiredParameters:
        # Of several writers only one makes accounts: the same statement on two members would conflict.
        maker = self.group.peers[0].id if self.group and self.group.peers else self.writer
        return DesiredParameters(
            self.options,
            instance,
            self.writer,
            self.siblings,
            self.reached_at,
            makes_accounts=maker == instance,
            awaits_accounts=not self.database.standing.follows,
        )
