"""A reader replays a writer's log and reads its files, while one read snapshot after another is put below them."""

import asyncio
import random
import stat

import pytest

from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.files import ROOT
from db_instance.files.pages import PAGE
from db_instance.management.space_reclamation import discard_free_pages
from db_instance.overlay.rebase import rebase
from db_instance.overlay.store import LocalOverlay
from db_instance.volume_io.local_pages import LocalPages
from db_instance.volume_io.volume_files import VolumeFiles
from runtime.loops import cancel_and_wait
from tests.simulation.sim_clock import SimClock
from tests.unit.volume_client.volume_world import in_world
from volume_client.view import ReadSnapshot

_BLOCK = 2 * PAGE
_NAMES = [b"16384", b"16385", b"16386", b"16387_vm", b"pg_filenode.map"]


class _Server:
    """The files of one database. Both halves of a block have its version, and a mark that the log does not carry."""

    def __init__(self, files, mark):
        self.files, self.tree, self._mark = files, files.tree, mark
        self.versions = {}
        """By file: the version of each block."""

    async def open(self):
        await self.files.open(0, 0)
        self.folder = ROOT
        for name in (b"data", b"base", b"5"):
            parent, call = self.folder, self.files.call
            found = await call(self.tree.names.find, parent, name)
            self.folder = found or await call(
                self.tree.names.create, parent, name, stat.S_IFDIR | 0o700, 0, 0
            )
            await call(self.tree.note_name, parent, name, self.folder)

    async def ino(self, name):
        ino = await self.files.call(self.tree.names.lookup, self.folder, name)
        await self.files.call(self.tree.note_name, self.folder, name, ino)
        return ino

    def half(self, version):
        return (b"%d %s " % (version, self._mark)).ljust(PAGE, b".")

    async def set_hint_bits(self, mark, rng, share):
        """Rewrite this share of the blocks without a log record."""
        self._mark = mark
        for name, blocks in self.versions.items():
            for block, version in enumerate(blocks):
                if rng.random() < share:
                    await self.files.call(
                        self.tree.write, await self.ino(name), block * _BLOCK, 2 * self.half(version)
                    )

    async def apply(self, version, kind, name, block):
        call, names = self.files.call, self.tree.names
        if name not in self.versions:
            await call(names.create, self.folder, name, stat.S_IFREG | 0o600, 0, 0)
        ino, blocks = await self.ino(name), self.versions.setdefault(name, [])
        if kind == "write":
            block = min(block, len(blocks))
            await call(self.tree.write, ino, block * _BLOCK, 2 * self.half(version))
            blocks[block : block + 1] = [version]
        elif kind == "truncate":
            del blocks[block:]
            await call(self.tree.truncate, ino, len(blocks) * _BLOCK)
        else:
            del self.versions[name]
            await call(names.unlink, self.folder, name)
            await call(names.forget, ino)
        return block


class _Reader(_Server):
    """Reads through a cache that holds the halves of a block separately, as the kernel's does."""

    def __init__(self, files, rng):
        super().__init__(files, b"reader")
        self.position, self._rng, self._cached = 0, rng, {}

    async def replay(self, log):
        version, kind, name, _ = log[self.position]
        block = await self.apply(*log[self.position])
        if kind == "write":
            self._cached |= {(name, 2 * block + half): self.half(version) for half in (0, 1)}
        else:
            self._cached = {key: data for key, data in self._cached.items() if key[0] != name}
        self.position += 1

    async def evict(self, stale):
        for path, parts in stale.items():
            await asyncio.sleep(0.005)
            await self.files.sync_all()
            name = path.rpartition(b"/")[2]
            for start, end in parts:
                for page in range(start // PAGE, end // PAGE):
                    self._cached.pop((name, page), None)
        await asyncio.sleep(0.05)

    async def _half(self, name, page):
        if (name, page) not in self._cached:
            ino, answer = await self.ino(name), asyncio.Future()

            def on_read(pieces):
                if pieces:
                    self._cached[name, page] = b"".join(pieces)
                answer.set_result(None)

            self.files.begin_read(ino, page * PAGE, PAGE, on_read, keep=True)
            await answer
            if (name, page) not in self._cached:
                self._cached[name, page] = await self.files.read(ino, page * PAGE, PAGE)
        return self._cached[name, page]

    async def check(self, name, block):
        self._cached.pop((name, 2 * block + self._rng.randrange(4)), None)
        first, second = await self._half(name, 2 * block), await self._half(name, 2 * block + 1)
        assert first == second, "halves of two versions"
        assert int(first.split()[0]) == self.versions[name][block]

    async def check_any(self):
        name = self._rng.choice(_NAMES)
        if blocks := self.versions.get(name):
            await self.check(name, self._rng.randrange(len(blocks)))
            await self._half(name, self._rng.randrange(2 * len(blocks)))  # read-ahead may end within a block


@pytest.mark.seeds(6)
def test_a_reader_reads_what_it_has_replayed_and_its_overlay_shrinks(tmp_path, seed):
    rng, log, clock = random.Random(seed), [], SimClock()

    async def scene(world):
        volume = await world.open("w")
        writer = _Server(VolumeFiles(volume, clock, LocalPages(tmp_path), FILE_NAMES), b"writer")
        await writer.open()

        async def change(count):
            for _ in range(count):
                kind = rng.choices(["write", "truncate", "drop"], [300, 2, 1])[0]
                log.append((len(log), kind, rng.choice(_NAMES), rng.randrange(60)))
                await writer.apply(*log[-1])
                if rng.random() < 0.05:
                    await writer.files.sync_all()

        async def snapshot():
            await writer.files.sync_all()
            point = volume.read_point()
            return await ReadSnapshot.open(world.control_of("r")[0], clock, world.rng, point, "az1", 1 << 17)

        await change(300)
        overlay = LocalOverlay(await snapshot(), tmp_path, encrypted=bool(seed % 2))
        reader = _Reader(VolumeFiles(overlay, clock, LocalPages(tmp_path), FILE_NAMES), rng)
        await reader.open()
        reader.position, reader.versions = len(log), {name: [*it] for name, it in writer.versions.items()}
        background = map(
            asyncio.create_task, (reader.files.run(), discard_free_pages(overlay, reader.files, clock))
        )
        background = list(background)

        async def catch_up():
            while reader.position < len(log):
                await reader.replay(log)
                await reader.check_any()

        async def move(changes):
            await reader.files.sync_all()
            with overlay.marked():
                await change(changes)
                await writer.set_hint_bits(b"writer %d" % len(log), rng, rng.choice([0.1, 0.1, 1]))
                old, new = overlay.snapshot, await snapshot()
                await catch_up()
                changed = await new.pages_changed_since(old) if seed else None
                moving = asyncio.create_task(rebase(reader.files, overlay, new, reader.evict, clock, changed))
                while not moving.done():
                    await change(min(changes, rng.randrange(2)))
                    await catch_up()
                    await (reader.check_any() if changes else asyncio.sleep(0))
                    await asyncio.sleep(rng.choice([0, 0.001]))
                await moving
            await old.close()

        for changes in (20, 50, 5, 20, 0):
            overlay.limit_memory(rng.choice([0, 40, 1000]) * PAGE)
            await change(rng.choice([10, 50, 300]))
            await catch_up()
            await move(changes)
            await asyncio.sleep(5)  # the pages of deleted files are discarded in the background
            size_bytes = overlay.size_bytes
            for name, blocks in reader.versions.items():
                for block in range(len(blocks)):
                    await reader.check(name, block)
        shared = sum(len(blocks) for name, blocks in reader.versions.items() if name != _NAMES[-1])
        own = len(reader.versions.get(_NAMES[-1], ()))
        assert size_bytes < (own + shared // 2) * _BLOCK + 20 * PAGE
        await cancel_and_wait(*background)
        await overlay.snapshot.close()
        overlay.close()

    in_world(scene)
