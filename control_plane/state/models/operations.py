"""The record of a stored operation. Pure."""

from dataclasses import dataclass, field

from cluster.operations import UNFINISHED, Channel, Kind, OperationState, OperationStep

Lines = tuple[tuple[Channel, str], ...]


@dataclass(frozen=True, slots=True)
class Operation:
    """Work on one cluster that outlives a request. One process at a time holds the claim to it."""

    id: str
    kind: Kind
    cluster: str
    started_s: float
    arguments: str = field(default="{}", repr=False)
    """A JSON object. It may hold a script, so it is deleted at the end."""
    hint_options: tuple[str, ...] = ()
    in_command: bool = False
    """The user's command does the work, and no worker ever continues it."""
    state: OperationState = OperationState.RUNNING
    step: OperationStep = OperationStep.CHECKING
    attempt: int = 0
    """How many processes have held the claim."""
    secret: str = field(default="", repr=False)
    process: str = ""
    """The secret of the current claim, and the identity of its holder."""
    saved: bytes = b""
    """What the next worker needs in order to continue at `step`; at the end, the result."""
    lines: Lines = ()
    error: str = ""
    ended_s: float = 0.0

    @property
    def is_running(self) -> bool:
        return self.state in UNFINISHED
