"""The clean shutdown of a writer's engine. It may take any time, as long as it makes progress.

Only the instance can judge that. Supervisors, the control plane and commands wait while it sends heartbeats.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from db_instance.engines.engine import Engine
from db_instance.engines.progress import EngineProgress
from db_instance.volume_io.volume_files import VolumeFiles
from runtime.clock import Clock
from runtime.logs import get_logger
from runtime.loops import until_first_ends
from volume.errors import VolumeError
from volume.limits import LEASE_S
from volume_client.volume import Volume

events = get_logger("instance")

STALL_S_MAX: Final = 20.0
"""An engine that shuts down is killed once it has neither read nor written the volume for this long."""

_HEARTBEAT_S: Final = 0.5


class CleanShutdown:
    """One attempt to shut an engine down, and to make all its writes durable."""

    def __init__(self, volume: Volume, progress: EngineProgress, clock: Clock) -> None:
        self._volume = volume
        self._progress = progress
        self._clock = clock
        self._waits_for = "the engine to exit"
        self._problem = ""

    async def run(self, engine: Engine, files: VolumeFiles, heartbeat: Callable[[], None]) -> str:
        """Return why the shutdown was not clean; empty if it was."""
        try:
            await until_first_ends(self._stop(engine, files), self._while_storage_answers(heartbeat))
        finally:
            engine.kill()
        return self._problem

    async def _stop(self, engine: Engine, files: VolumeFiles) -> None:
        await engine.stop(within_s=STALL_S_MAX)
        if not engine.ended.done():
            self._problem = (
                f"it was killed after {STALL_S_MAX:.0f} s without progress, waiting for {self._waits_for}"
            )
        elif engine.ended.result().status != 0:
            self._problem = engine.ended.result().reason
        elif problem := await self._flush(files):
            events.warning("instance.not_flushed", reason=problem)
            self._problem = f"its last writes are not durable: {problem}"

    async def _flush(self, files: VolumeFiles) -> str:
        try:
            with self._progress.waiting_for("storage to confirm the last writes"):
                is_flushed = await self._progress.finishes(files.flush(), STALL_S_MAX)
        except VolumeError as error:
            return str(error)
        return "" if is_flushed else "storage did not answer in time"

    async def _while_storage_answers(self, heartbeat: Callable[[], None]) -> None:
        """Send heartbeats. Return when the volume can no longer take the engine's writes."""
        volume, answered_s, vdl = self._volume, self._clock.monotonic(), self._volume.vdl
        while not (await asyncio.wait([volume.fenced], timeout=_HEARTBEAT_S))[0]:
            heartbeat()
            self._waits_for = self._progress.waits_for or self._waits_for
            if not volume.status.waits_for or volume.vdl != vdl:
                answered_s, vdl = self._clock.monotonic(), volume.vdl
            elif self._clock.monotonic() - answered_s > LEASE_S:
                self._problem = f"it was killed, because storage is unavailable: {volume.status.waits_for}"
                return
        self._problem = f"it was killed, because it has lost the volume: {volume.fenced.result()}"
