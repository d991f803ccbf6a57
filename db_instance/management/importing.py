"""Keeps a writer's engine replicating the source of its cluster's import (cluster/imports.py)."""

import asyncio
from dataclasses import replace
from typing import Final, Protocol, runtime_checkable

from cluster.imports import Import, ImportPhase, ImportStatus
from db_instance.engines.engine import Engine, EngineError
from db_instance.engines.local_writes import write_in_thread
from runtime.logs import get_logger
from runtime.loops import Signal

events = get_logger("instance")

_POLL_S: Final = 1.0
_STEP_S_MAX: Final = 20.0


class SourceFollower(Protocol):
    """The engine's part of an import, for one run of the engine."""

    def prepare(self, desired: Import | None) -> None:
        """Write or remove the local files that the engine needs to connect to the source."""

    async def reconcile(self, desired: Import) -> ImportStatus:
        """Put the import's phase into effect, and report on it. Raises EngineError."""

    def close(self) -> None:
        """Close the follower's own sessions. `reconcile` opens them again."""


@runtime_checkable
class FollowsSource(Protocol):
    """An engine that can be the target of an import."""

    @property
    def follower(self) -> SourceFollower: ...


class ImportController:
    """Reconciles a writer's engine with the cluster's import, across all runs of the engine."""

    def __init__(self) -> None:
        self.status: ImportStatus | None = None
        """None once the cluster has no import, and its engine does not replicate."""
        self._desired: Import | None = None
        self._changed = Signal()

    def take(self, desired: Import | None) -> None:
        if desired != self._desired:
            self._desired = desired
            if desired is not None:
                self.status = ImportStatus(str(desired.source), "")
            self._changed.set()

    def prepare(self, engine: Engine) -> None:
        """Call this before the engine starts, because PostgreSQL connects to the source at once."""
        if isinstance(engine, FollowsSource):
            engine.follower.prepare(self._desired)

    async def run(self, engine: Engine) -> None:
        """Reconcile an engine that is ready, until cancelled."""
        if not isinstance(engine, FollowsSource):
            return await asyncio.Future()
        try:
            while True:
                await self._follow(engine.follower, self._desired)
        finally:
            engine.follower.prepare(None)

    async def _follow(self, follower: SourceFollower, desired: Import | None) -> None:
        """Return when the desired state has changed."""
        await write_in_thread(lambda: follower.prepare(desired))
        if desired is None:
            self.status = None
            await self._changed.until(lambda: self._desired is not None)
            return
        try:
            while desired is self._desired:
                status = await self._reconcile(follower, desired)
                if desired is self._desired:
                    self._report(status)
                await self._changed.until(lambda: desired is not self._desired, _POLL_S)
            ended = replace(desired, phase=ImportPhase.ENDING)
            while self._desired is None and (await self._reconcile(follower, ended)).error:
                await self._changed.until(lambda: self._desired is not None, _POLL_S)
        finally:
            follower.close()

    async def _reconcile(self, follower: SourceFollower, desired: Import) -> ImportStatus:
        if not desired.follows:
            return ImportStatus(str(desired.source), desired.phase)
        try:
            async with asyncio.timeout(_STEP_S_MAX):
                return await follower.reconcile(desired)
        except (EngineError, TimeoutError) as error:
            follower.close()
            reason = " ".join(str(error).split()) or "the source or the engine does not answer"
            return (self.status or ImportStatus(str(desired.source), ""))._replace(error=reason)

    def _report(self, status: ImportStatus) -> None:
        if status.error and not (self.status and self.status.error):
            events.warning("import.fails", source=status.source, reason=status.error)
        self.status = status
