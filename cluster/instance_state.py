"""The state of an instance: a kind that programs compare, and a text that users read. Pure."""

from enum import StrEnum
from typing import Final, NamedTuple, Protocol

DOWNLOADING_TEXT: Final = "downloading: "


class InstanceState(StrEnum):
    """The kinds of an instance's state. The values are sent to other processes."""

    OK = "ok"
    STALLED = "stalled"
    """The writer admits clients, but its commits wait for storage."""
    WAITING = "waiting"
    """It waits for an assignment, for another region, or for its place among several writers."""
    OPENING = "opening"
    DOWNLOADING = "downloading"
    RECOVERING = "recovering"
    UPGRADING = "upgrading"
    RESTARTING = "restarting"
    SHUTTING_DOWN = "shutting down"
    STANDS_BY = "stands by"
    """The writer's settings allow no readers."""
    SKIPS_LOAD = "skips load"
    """The reader waits for the end of a bulk load, instead of replaying it."""
    BLOCKED = "blocked"
    """The reader's replication waits. It keeps its clients, but gets no new ones."""
    DOES_NOT_FOLLOW = "does not follow"
    MISMATCH = "mismatch"
    """The member of a multi-writer cluster waits for the user to repair a table."""
    PAUSED = "paused"
    NO_ANSWER = "no answer"
    """The control plane shows this and PAUSED for an instance without a report."""
    UNKNOWN = "unknown"

    def with_text(self, text: str) -> "DescribedState":
        return DescribedState(self, text)


class DescribedState(NamedTuple):
    """A kind of state, and the text that says what the instance is doing or waiting for."""

    kind: InstanceState
    text: str


SERVING: Final = InstanceState.OK.with_text("ok")

_BY_VALUE: Final = {each.value: each for each in InstanceState}


class ReportsState(Protocol):
    """The field of an instance's report that holds the kind of its state."""

    state_kind: str


def state_of(report: ReportsState) -> InstanceState:
    """Return the kind of a reported state, or UNKNOWN for one that this release does not know."""
    return _BY_VALUE.get(report.state_kind, InstanceState.UNKNOWN)
