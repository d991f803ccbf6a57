"""A simulated instance: the real volume client and file system, with SQLite instead of PostgreSQL.

Its states:

    opening   it has no epoch yet, or too few segments respond
    starting  no engine runs, because the last one's lease expired or it died
    serving   clients may connect
    fenced    another writer has opened the volume
    stopped   all written data is durable
"""

import asyncio
import random
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

from db_instance.files.file_names import FileNames
from db_instance.management.space_reclamation import empty_free_pages
from db_instance.volume_io.local_pages import LocalPages
from db_instance.volume_io.volume_files import VolumeFiles
from runtime.clock import Clock
from runtime.rpc.transport import Transport
from tests.simulation.open_files import OpenFiles
from tests.simulation.sqlite_engine import EngineGone, Session, SqliteEngine
from volume.errors import VolumeError
from volume_client.control_client import VolumeControl
from volume_client.opening import ClosedVolume
from volume_client.volume import Volume, VolumeSettings

_OPEN_RETRY_S: Final = 0.3
_LOOK_S: Final = 0.05


def volume_files(volume: Volume, clock: Clock, file_names: FileNames) -> VolumeFiles:
    return VolumeFiles(volume, clock, LocalPages(Path(tempfile.gettempdir())), file_names)


class Instance:
    """A writer instance with its SQLite engine."""

    def __init__(
        self,
        name: str,
        control: str,
        transport: Transport,
        clock: Clock,
        rng: random.Random,
        settings: VolumeSettings,
    ) -> None:
        self.volume: Volume | None = None
        self.files: OpenFiles | None = None
        self.engine: SqliteEngine | None = None
        self.engines = 0
        """How many engines were started."""
        self._name = name
        self._control = VolumeControl(transport, control, name)
        self._clock = clock
        self._rng = rng
        self._settings = settings
        self._volume_files: VolumeFiles | None = None
        self._dead: list[SqliteEngine] = []
        self._stopping = asyncio.Event()
        self._stopped = False

    @property
    def state(self) -> str:
        if self.volume is None:
            return "opening"
        if self._stopped or self.volume.fenced.done():
            return "stopped" if self._stopped else "fenced"
        return "serving" if self.engine is not None and self.engine.alive else "starting"

    async def open_volume(self, closed: ClosedVolume | None = None) -> Volume:
        """Open the volume, however long that takes."""
        self.volume = await self._open_with_retries(closed)
        return self.volume

    async def open_files(self, file_names: FileNames) -> None:
        volume = self.volume
        assert volume is not None
        self._volume_files = volume_files(volume, self._clock, file_names)
        await self._volume_files.open(0, 0)
        self.files = OpenFiles(self._volume_files, self._rng, self._rng.choice([3, 20, 1 << 30]))

    async def serve(self) -> VolumeError | None:
        """Keep an engine running until a stop is requested (returns None) or another writer opens the volume."""
        assert self.volume is not None and self._volume_files is not None
        emptying = empty_free_pages(self.volume, self._volume_files, self._clock)
        flushing = asyncio.create_task(self._volume_files.run())
        work = [flushing, *map(asyncio.create_task, (self._supervise_engine(), emptying))]
        stop = asyncio.create_task(self._stopping.wait())
        await asyncio.wait([self.volume.fenced, stop, *work], return_when=asyncio.FIRST_COMPLETED)
        for task in (*work[1:], stop):
            task.cancel()
        await asyncio.wait(work[1:])
        if self.engine is not None:
            await self.engine.kill()  # as on a real mount, its last write may wait for the background flush
        flushing.cancel()
        await asyncio.wait([flushing])
        for task in work:
            if not task.cancelled() and not isinstance(task.exception(), VolumeError | None):
                task.result()
        try:
            if not self.volume.fenced.done():
                await self._volume_files.flush()
                self._stopped = True
                return None
        except VolumeError as error:
            return error
        return self.volume.fenced.result()

    def stop(self) -> None:
        """Start a clean stop. When `serve` returns None, all written data is durable."""
        self._stopping.set()

    @asynccontextmanager
    async def session(self, database: str) -> AsyncIterator[Session]:
        """Connect a client. Raises EngineGone while there is no engine."""
        if self.engine is None:
            raise EngineGone("no engine runs")
        async with self.engine.session(database) as session:
            yield session

    async def kill_engine(self) -> None:
        """Kill only the engine. The next one finds what it has written."""
        engine = self.engine
        if engine is not None and engine.alive:
            await engine.kill()

    def close(self) -> None:
        """Release the resources of an instance whose processes were killed."""
        for engine in [*self._dead, *([self.engine] if self.engine is not None else [])]:
            engine.close()

    async def _open_with_retries(self, closed: ClosedVolume | None) -> Volume:
        while True:
            try:
                return await Volume.open(self._control, self._clock, self._rng, self._settings, closed)
            except VolumeError:
                await asyncio.sleep(_OPEN_RETRY_S * self._rng.uniform(0.5, 1.5))

    async def _supervise_engine(self) -> None:
        """Act as watchdog and supervisor: kill an engine whose lease has expired, and start another."""
        assert self.volume is not None and self.files is not None
        await self.volume.lease.alone()
        while True:
            if self._holds_lease() and (self.engine is None or not self.engine.alive):
                await self._start_engine()
            await asyncio.sleep(_LOOK_S)

    async def _start_engine(self) -> None:
        assert self.files is not None
        if self.engine is not None:
            await self.engine.kill()
            self._dead.append(self.engine)
        self.engines += 1
        name = f"{self._name}-{self.engines}"
        self.engine = SqliteEngine(name, self.files, self._holds_lease, self._rng)

    def _holds_lease(self) -> bool:
        return self.volume is not None and self._clock.monotonic() < self.volume.lease.expiry_s
