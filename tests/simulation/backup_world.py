"""The deployment of backups.py: a control plane with backup and restore, a second uploader, and page writers."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from control_plane.backup.controller import BackupController
from control_plane.backup.restore_controller import RestoreController
from control_plane.clusters.departures import Departures
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.rpc_clients import RpcClients
from control_plane.state.state import State
from control_plane.state.volumes.backups import BackupSchedule
from control_plane.volumes.controller import Volumes
from control_plane.volumes.forks import Forks
from control_plane.volumes.restore_rules import assign_name
from runtime.objects.keyring import Keyring
from tests.simulation import control
from tests.simulation.backup_ledger import CommitLedger, Entry
from tests.simulation.forks import PageHistory, PageWriter, UncheckedWorld
from tests.simulation.process import Process
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_objects import SimObjects
from tests.simulation.sim_transport import Host
from tests.simulation.trace import Trace
from volume.errors import VolumeError
from volume.ids import PageNumber, VolumeId
from volume.limits import PAGE_SIZE_BYTES
from volume_client.control_client import VolumeControl
from volume_client.volume import Volume, VolumeSettings

PACE: Final = BackupSchedule(
    0.35,
    chunk_bytes=1_500,
    base_bytes=20_000,
    base_chunks=4,
    base_pause_s=0.5,
    prune_s=1.0,
    burst_bytes=5_000,
)
PAGES_PER_GROUP: Final = 128
_PAGES: Final = [PageNumber(group * PAGES_PER_GROUP + page) for group in range(3) for page in (1, 2, 3, 4)]
_COMMITS_PER_GROUP: Final = 70


class _MetadataView:
    """The second uploader's read-only metadata: the last state that the control plane had."""

    key = None

    def __init__(self, world: "BackupWorld") -> None:
        self._world = world

    known = State()
    """A second uploader starts without a clock history."""

    def key_of(self, volume: str) -> None:
        return None

    def is_encrypted(self, volume: str) -> bool:
        return False

    async def state(self) -> State:
        return self._world.state

    async def change(self, rule, /, *args, **kwargs) -> State:
        return self._world.state


class BackupWorld(UncheckedWorld):
    """The simulated deployment of the backup simulation."""

    writers: list[PageWriter]  # type: ignore[assignment]
    backups: BackupController
    restores: RestoreController
    forks: Forks

    def __init__(self, seed: int, trace: Trace) -> None:
        super().__init__(seed, trace)
        self.commits = CommitLedger()
        self.stores = {cluster: SimObjects(self.rng) for cluster in ("main", "clone")}
        """The URL of each is "/" and the cluster's name."""
        self.second: Process | None = None
        self.found: dict[str, Entry] = {}
        """By writer: the volume's last commit when the writer opened it."""
        self._state = State()
        self.control._segment_size = PAGES_PER_GROUP * PAGE_SIZE_BYTES
        self.control.start_more = self._start_backups
        for node in self.nodes.values():
            node.keyring = self._keyring()

    @property
    def state(self) -> State:
        if self.control._metadata is not None:
            self._state = self.control._metadata._state or self._state
        return self._state

    def _keyring(self) -> Keyring:
        return Keyring(None, lambda access: self.stores[access.url[1:]])

    def run_in(self, process: Process, work: Callable) -> asyncio.Task[None]:
        task = process.spawn(work)
        task.add_done_callback(self._on_ended)
        return task

    def _start_backups(
        self, host: Host, rpc_clients: RpcClients, node_poller: NodePoller, volumes: Volumes
    ) -> None:
        async def make_cluster(name: str) -> None:
            await metadata.change(lambda state: assign_name(state, name))

        metadata, clock = self.control.metadata, SimClock()
        self.forks = Forks(metadata, rpc_clients, volumes)
        self.backups = BackupController(metadata, rpc_clients, host, self._keyring(), clock, self.rng, PACE)
        volumes.windows.backed_up_to = self.backups.floor
        self.departures = Departures(metadata, volumes)
        self.departures.upload = self.backups.upload_all
        # Only the nodes of a restore see faults of the store, because a restore may fail if it cannot write
        # its retention lock.
        calm = Keyring(None, lambda access: SimObjects(self.rng, self.stores[access.url[1:]].stored))
        self.restores = RestoreController(
            metadata, rpc_clients, node_poller, calm, clock, self.rng, make_cluster
        )
        for work in (self.backups.run, self.restores.run):
            self.run_in(self.control.process, work)

    def start_second(self) -> None:
        self.second = Process("second")
        host, metadata = self.network.host("second", self.second), _MetadataView(self)
        backups = BackupController(
            metadata,
            RpcClients(host),
            host,
            self._keyring(),
            SimClock(),
            self.rng,
            replace(PACE, round_s=1.05),
        )
        self.run_in(self.second, backups.run)

    async def stop_second(self) -> None:
        if (process := self.second) is not None:
            self.second = None
            self.network.kill("second")
            await process.kill()

    def read_often(self, writer: object) -> None:
        """Do nothing, because a page writer has no engine."""

    async def start_writer(self, cluster: str = "main") -> PageWriter:  # type: ignore[override]
        self.openings += 1
        name = f"w{self.openings}"
        writer = PageWriter(name, PageHistory(cluster), Process(name), SimClock())
        self.trace.note("start", writer=name, volume=cluster)
        writer.task = self.run_in(writer.process, lambda: self._write(writer))
        if cluster == "main":
            self.writers.append(writer)
        return writer

    async def stop_writer(self, writer: PageWriter) -> None:  # type: ignore[override]
        if writer in self.writers:
            self.writers.remove(writer)
        self.network.kill(writer.name)
        await writer.process.kill()
        await self.close_volume(writer.instance.volume)

    async def _write(self, writer: PageWriter) -> None:
        if (volume := await self._open(writer)) is None:
            return
        last, id = self.found[writer.name], volume.id
        self.commits.note_durable(id, last)
        writer.opened.set()
        writer.instance.state = "serving"
        with suppress(VolumeError):
            while not volume.fenced.done():
                await volume.grow(min(3, 2 + last.number // _COMMITS_PER_GROUP) * PAGES_PER_GROUP)
                last = self._commit(volume, id, last)
                await asyncio.sleep(self.rng.expovariate(12.0))
                await volume.room()
        writer.instance.state = "fenced"

    async def _open(self, writer: PageWriter) -> Volume | None:
        """Open the volume and read all of it. Returns None if another writer was faster."""
        host, volume = self.network.host(writer.name, writer.process), None
        client = VolumeControl(host, control.ADDRESS, writer.name, writer.past.name)
        while volume is None or not volume.fenced.done():
            try:
                settings, closed = VolumeSettings("az1", 1 << 20), self.closed.get(writer.past.name)
                volume = volume or await Volume.open(client, writer.clock, self.rng, settings, closed)
                writer.instance.volume = volume
                await volume.lease.alone()
                pages = [page for page in _PAGES if page <= volume.size_pages]
                numbers = zip(pages, map(_number_in, await volume.read(pages)), strict=True)
            except VolumeError as error:
                self.trace.note("not_open_yet", writer=writer.name, reason=repr(error))
                await asyncio.sleep(0.3)
            else:
                found = {page: number for page, number in numbers if number}
                self.found[writer.name] = self.commits.identify(writer.past.name, found)
                return volume
        return None

    def _commit(self, volume: Volume, id: VolumeId, last: Entry) -> Entry:
        number = len(self.commits.entries)
        pages = [page for page in _PAGES if page <= volume.size_pages]
        chosen = self.rng.choices(
            pages, [1 / (page % 8) ** 3 for page in pages], k=self.rng.choice([1, 2, 5])
        )
        changed = dict.fromkeys(chosen[3:], 0) | dict.fromkeys(chosen[:3], number)
        lsn = volume.commit({page: _page_of(each) for page, each in changed.items()})
        after = {page: each for page, each in {**last.pages, **changed}.items() if each}
        entry = Entry(number, id, lsn, int(1e6 * SimClock().now()), after, last)
        self.commits.entries.append(entry)
        volume.when_durable(lsn, partial(self.commits.note_durable, id, entry))
        return entry


def _page_of(number: int) -> bytes:
    return number.to_bytes(8) * (PAGE_SIZE_BYTES // 8)


def _number_in(page: bytes) -> int:
    number = int.from_bytes(page[:8])
    assert page == _page_of(number), f"no commit wrote the page {page[:24]!r}"
    return number
