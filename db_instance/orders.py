"""What the control plane orders an instance to do."""

from dataclasses import dataclass
from enum import StrEnum

from volume.database import NO_DATABASE, Database
from volume.writer_group import GroupOrders


class Role(StrEnum):
    NONE = ""
    """No orders have come yet."""
    WRITER = "writer"
    READER = "reader"


@dataclass(frozen=True, slots=True)
class Orders:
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
    group: GroupOrders | None = None
    """Set if the instance is one of several writers. Then `writer` is the instance itself."""
