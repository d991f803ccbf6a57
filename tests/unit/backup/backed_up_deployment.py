"""A real uploader on real storage nodes in virtual time, and a ledger with which its backup is compared."""

import asyncio
import random

from backup.restore_plan import plan_restore
from backup.store import BackupStore
from control_plane.backup.controller import BackupController
from control_plane.backup.rpc import BackupHandlers
from control_plane.state.volumes.backups import BackupSchedule
from runtime.objects.access import ObjectStoreAccess
from runtime.objects.keyring import Keyring
from storage_node.layers.layer_file import LayerReader
from storage_node.layers.page_search import PageSearch
from tests.simulation.process import Process
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_disk import SimDisk
from tests.unit.volume_client.volume_world import World, in_world, page
from volume.errors import ObjectExists, ObjectMissing, StoreUnavailable
from volume.page import checksum
from volume.redo_record import apply_records, lsn_of

GROUP_PAGES = 4096
PLACE = ObjectStoreAccess("/backup")
_PACE = BackupSchedule(chunk_bytes=500, base_chunks=3, base_pause_s=10)


class MemoryStore:
    """An object store in memory."""

    url = PLACE.url

    def __init__(self) -> None:
        self.stored: dict[str, bytes] = {}
        self.fails = 0.0
        self.conflicts: set[str] = set()
        """The top-level directories in which the next conditional write gets S3's 409."""
        self.requests = 0
        self._rng = random.Random(1)

    async def _travel(self) -> None:
        self.requests += 1
        await asyncio.sleep(self._rng.uniform(0, 0.02))
        if self._rng.random() < self.fails:
            raise StoreUnavailable("the store fails")

    async def put(self, name, data, *, replace=False):
        await self._travel()
        if not replace and (folder := name.partition("/")[0]) in self.conflicts:
            self.conflicts.remove(folder)
            raise ObjectExists(name)
        if name in self.stored and not replace:
            raise ObjectExists(name)
        self.stored[name] = data
        await self._travel()

    async def get(self, name, offset=0, size=None):
        await self._travel()
        if name not in self.stored:
            raise ObjectMissing(name)
        return self.stored[name][offset:][:size]

    async def listing(self, folder="", after=""):
        await self._travel()
        yield {name: len(self.stored[name]) for name in self.names(folder) if name > after}

    async def delete(self, names):
        for name in names:
            self.stored.pop(name, None)

    def names(self, folder):
        return sorted(name for name in self.stored if name.startswith(folder and f"{folder}/"))


class BackedUpDeployment:
    """A deployment with backup enabled, and the ledger of its commits."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.store = MemoryStore()
        self.archive = BackupStore(self.store)
        self.pages: dict[int, bytes] = {}
        self.ledger: dict[int, dict[int, bytes]] = {}
        """By time: all pages."""
        self._tasks = []
        self._host = world.network.host("uploader", Process("uploader"))

    def start_uploader(self) -> None:
        world, keyring = self.world, Keyring(None, lambda _: self.store)
        self.backups = BackupController(
            world.metadata, world.rpc_clients, self._host, keyring, SimClock(), world.rng, _PACE
        )
        world.volumes.windows.backed_up_to = self.backups.floor
        self._tasks.append(asyncio.create_task(self.backups.run()))

    async def kill_uploaders(self) -> None:
        while self._tasks:
            task = self._tasks.pop()
            assert task.cancel(), task.result()
            await asyncio.wait([task])

    async def enable(self) -> None:
        await self.backups.enable("main", PLACE)
        await self.until_caught_up()

    async def status(self):
        return await BackupHandlers(self.backups).status_of("main")

    async def until_caught_up(self) -> None:
        for _ in range(120):
            await asyncio.sleep(0.5)
            if (status := await self.status()).lsn == self.volume.vdl:
                return
        raise AssertionError(status)

    async def until_complete(self) -> None:
        """Wait until the backup has recorded that it is complete up to now."""
        now_us = int(1e6 * SimClock().now())
        await self.until_caught_up()
        for _ in range(120):
            known = await self.archive.completion((await self.archive.index()).spans[-1])
            if known and known.time_us >= now_us:
                return
            await asyncio.sleep(0.5)
        raise AssertionError(known)

    async def write(self, commits: int, groups: int = 1, *, flush: bool = False) -> None:
        rng = self.world.rng
        await self.volume.grow(groups * GROUP_PAGES - 1)
        for _ in range(commits):
            numbers = [rng.randrange(groups) * GROUP_PAGES + rng.randint(1, 6) for _ in range(3)]
            changed = {number: page(str(rng.random())) for number in numbers}
            await self.volume.durable(self.volume.commit(changed))
            self.ledger[int(1e6 * SimClock().now())] = self.pages = self.pages | changed
            for node in self.world.nodes.values():
                for segment in list(node.host.segments.values()):
                    if flush or rng.random() < 0.1:
                        await segment.flush()
            await asyncio.sleep(0.7)

    async def supervise(self, seconds: int) -> None:
        for _ in range(seconds // 5):
            await self.world.node_poller.poll(1.0)
            await self.world.volumes.windows.reconcile()
            await asyncio.sleep(5)

    async def check(self) -> None:
        """Check that every point in time of the ledger can be restored from the backup."""
        await self.until_complete()
        for time_us, pages in (*self.ledger.items(), (None, self.pages)):
            assert await self.restored(time_us, sorted(pages)) == pages

    async def restored(self, time_us, numbers) -> dict[int, bytes]:
        restore_plan = await plan_restore(self.archive, await self.archive.index(), time_us)
        pages = {}
        for group in restore_plan.groups:
            wanted, own = (
                restore_plan.of_group(group),
                [each for each in numbers if each // GROUP_PAGES == group],
            )
            if own:
                search = PageSearch(own, restore_plan.mark.lsn, restore_plan.timeline)
                search.search_in([await self._reader(layer) for layer in wanted.layers])
                pages |= {
                    number: found for number, (_, found) in zip(own, search.packed().unpack(own), strict=True)
                }
            for section in wanted.sections:
                for number, record in await self.archive.records(section):
                    if wanted.complete < lsn_of(record) <= wanted.end:
                        pages[number] = apply_records(number, pages[number], record)
        return pages

    async def _reader(self, layer) -> LayerReader:
        data = await self.archive.layer_bytes(layer, 0, layer.size_bytes)
        assert checksum(data) == layer.crc
        for content in (layer.head + layer.tail.rjust(len(data) - len(layer.head)), data):
            file = SimDisk(self.world.rng).open("layer", create=True)
            file.append(content)
            reader = LayerReader(file, layer.name)
        return reader


def backed_up(scene):
    """Turn a scenario into a test. The scenario starts with a volume that has some commits."""

    async def run(world: World) -> None:
        it = BackedUpDeployment(world)
        it.volume = await world.open("w1")
        await it.write(3)
        it.ledger.clear()
        it.start_uploader()
        await scene(it)
        await it.kill_uploaders()
        await it.volume.close()

    def test() -> None:
        in_world(run)

    return test
