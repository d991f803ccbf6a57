"""The record of a writer's promotion. Pure."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class WriterTerm:
    """A writer term: the promotion of one instance. Only a volume's newest term is in effect."""

    term: int
    """Increases by one with each promotion."""
    writer: str
    reason: str
    """Why the previous writer was replaced."""
    lost_at_s: float
    """When clients lost the previous writer, as Unix time."""
    served_at_s: float | None = None
    """When this writer first served clients."""
    planned: bool = False
    """The previous writer was replaced in a switchover."""
