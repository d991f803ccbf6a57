"""The interface through which an instance samples its engine's load."""

from typing import NamedTuple, Protocol, runtime_checkable

from cluster.load import ClientSession


class ActiveSessions(NamedTuple):
    """The sessions that run the same statement and have the same wait event, in one sample."""

    wait: str
    statement: str
    sessions: int


class LoadSource(Protocol):
    """The queries for an engine's sessions. They may raise EngineError, and their statements still have literals.

    They share a connection with `Engine.activity`, so callers must take turns.
    """

    async def active_sessions(self) -> list[ActiveSessions]:
        """Take one sample."""

    async def client_sessions(self) -> list[ClientSession]:
        """List the current sessions, and those that block them."""


@runtime_checkable
class HasLoadSource(Protocol):
    """An engine whose load can be sampled."""

    @property
    def load_source(self) -> LoadSource: ...
