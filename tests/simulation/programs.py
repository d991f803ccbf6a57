"""Programs that rely on the file system's guarantees, and the model that checks them after a crash.

A file is a sequence of 8 KiB blocks. Each block contains its file, its index and its version. So a later
reader can detect a torn block, a block of another file, or a size without content. The guarantees:

- A block is never torn, and every block below the file's size was written.
- After an fsync of a file, its content and its name are durable.
- Name operations are atomic and ordered: a crash leaves the directory as it was after one of them.
"""

import asyncio
import random
import struct
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from tests.simulation.open_files import OpenFiles
from volume.errors import VolumeError

FOLDER: Final = "/programs"
BLOCK: Final = 8192
_HEAD: Final = struct.Struct("<QQQ")
_FILE_BLOCKS_MAX: Final = 12

Names = dict[str, int]
"""The files in the directory, by name."""


class Block(NamedTuple):
    """The identity that a block's content encodes."""

    file: int
    place: int
    version: int

    def encode(self) -> bytes:
        head = _HEAD.pack(*self)
        return (head * (BLOCK // len(head) + 1))[:BLOCK]


Seen = dict[str, list[Block]]
"""What a later writer found in the directory."""


@dataclass(slots=True)
class File:
    """The states in which a crash may leave a file."""

    id: int
    versions: dict[int, list[int]] = field(default_factory=dict)
    """By block index. The first version is durable, if the file's durable size covers the block."""
    sizes: list[int] = field(default_factory=lambda: [0])
    """In blocks; the first one is durable."""
    named_in: int = 0
    """The state of the directory in which the file got its current name."""

    @property
    def size(self) -> int:
        return self.sizes[-1]

    def verify(self, name: str, blocks: list[Block]) -> None:
        count = len(blocks)
        assert min(self.sizes) <= count <= max(self.sizes), f"{name}: {count} blocks instead of {self.sizes}"
        for place, block in enumerate(blocks):
            found = (block.file, block.place)
            assert found == (self.id, place), f"{name} block {place} has the content of {block}"
            allowed = self.versions[place]
            assert block.version in allowed, f"{name} block {place} is {block.version} instead of {allowed}"


class Model:
    """The model of what one writer's programs have requested, and what was acknowledged to them."""

    def __init__(self, names: Names, files: dict[int, File]) -> None:
        self.files = files
        self.states: list[Names] = [names]
        """The directory after each operation."""
        self.done = 0
        """The last state whose operation has returned."""
        self.durable = 0
        self._successor_saw: Seen | None = None

    def verify(self, seen: Seen) -> None:
        """Raise AssertionError if a crash must not leave this state."""
        problems = []
        for state in reversed(self.states[self.durable :]):
            try:
                self._check_state(state, seen)
                return
            except AssertionError as error:
                problems.append(str(error))
        raise AssertionError(f"files: {problems[0]}")

    def _check_state(self, state: Names, seen: Seen) -> None:
        found = {name: blocks[0].file if blocks else None for name, blocks in seen.items()}
        assert state.keys() == found.keys(), f"names {found} instead of {state}"
        for name, blocks in seen.items():
            self.files[state[name]].verify(name, blocks)

    def for_next_writer(self, seen: Seen) -> "Model":
        """Return the model for the next writer, based on what it found."""
        self.verify(seen)
        self._successor_saw = seen
        names, files = {}, {}
        for state in reversed(self.states[self.durable :]):
            if state.keys() == seen.keys():
                names = dict(state)
                break
        for name, blocks in seen.items():
            id = blocks[0].file if blocks else names[name]
            names[name] = id
            versions = {place: [block.version] for place, block in enumerate(blocks)}
            files[id] = File(id, versions, [len(blocks)])
        return Model(names, files)

    def written(self, file: File, place: int, version: int) -> None:
        file.versions.setdefault(place, []).append(version)
        if place >= file.size:
            file.sizes.append(place + 1)

    def cut(self, file: File, size: int) -> None:
        file.sizes.append(size)

    def synced(self, file: File, before: File) -> None:
        """Record a completed fsync, which started when the file was in the state `before`."""
        for place, versions in before.versions.items():
            del file.versions[place][: file.versions[place].index(versions[-1])]
        del file.sizes[: len(before.sizes) - 1]
        self.names_synced(file.named_in)

    def all_synced(self) -> None:
        """Record a clean stop of the instance, which syncs everything."""
        for id in self.states[self.done].values():
            file = self.files[id]
            self.synced(
                file, File(id, {place: each[-1:] for place, each in file.versions.items()}, file.sizes[:])
            )
        self.names_synced(self.done)

    def names_synced(self, state: int) -> None:
        self.durable = max(self.durable, state)
        if self._successor_saw is not None:
            self.verify(
                self._successor_saw
            )  # the reply came late, but the next writer must still have seen the data


class Programs:
    """The programs of one writer."""

    def __init__(self, files: OpenFiles, model: Model, rng: random.Random) -> None:
        self.closed = False
        """Whether the programs have stopped starting operations."""
        self.steps = 0
        self._files = files
        self._model = model
        self._rng = rng
        self._names = asyncio.Lock()
        """The kernel's lock on the directory."""

    def all_synced(self) -> None:
        self._model.all_synced()

    async def run(self, name: str) -> None:
        """Run one program until its writer stops. It has exclusive use of the files `name` and `name.new`."""
        try:
            await self._run(name)
        except VolumeError:
            return

    async def _run(self, name: str) -> None:
        names = self._model.states[-1]
        if f"{name}.new" in names:
            await self._remove(f"{name}.new")
        while not self.closed:
            await asyncio.sleep(self._rng.expovariate(5.0))
            self.steps += 1
            if name not in self._model.states[-1]:
                await self._replace(name)
            else:
                step = self._rng.choice([self._write, self._write, self._write, self._replace, self._remove])
                await step(name)

    async def _write(self, name: str) -> None:
        """Write or overwrite some blocks, perhaps after a truncation, and perhaps with a sync."""
        file = self._model.files[self._model.states[-1][name]]
        inode = await self._files.open(f"{FOLDER}/{name}")
        if self._rng.random() < 0.4:
            size = self._rng.randint(0, file.size)
            self._model.cut(file, size)
            await self._files.truncate(inode, size * BLOCK)
        reading = asyncio.create_task(self._read_along(inode))
        await asyncio.sleep(0)
        for _ in range(self._rng.randint(1, 4)):
            place = min(self._rng.randint(0, file.size), _FILE_BLOCKS_MAX - 1)
            await self._write_block(inode, file, place)
        if self._rng.random() < 0.6:
            await self._sync(inode, file)
        await reading
        await self._check_read_back(name, inode, file)
        await self._files.close(inode)

    async def _read_along(self, inode: int) -> None:
        """Read the file from another program while its blocks are written and committed.

        The reader may see any state, but data that it fetches from storage must not replace newer data.
        """
        try:
            await self._files.read(inode, 0, _FILE_BLOCKS_MAX * BLOCK)
        except VolumeError:
            return

    async def _replace(self, name: str) -> None:
        """Replace a file as programs replace a configuration: write a new file, sync it, and rename it."""
        file = File(self._rng.getrandbits(63))
        self._model.files[file.id] = file
        async with self._names:
            file.named_in = self._begin({f"{name}.new": file.id})
            inode = await self._files.open(f"{FOLDER}/{name}.new", create=True)
            self._model.done = file.named_in
        for place in range(self._rng.randint(1, 4)):
            await self._write_block(inode, file, place)
        await self._sync(inode, file)
        async with self._names:
            state = self._begin({name: file.id}, without=f"{name}.new")
            await self._files.rename(f"{FOLDER}/{name}.new", f"{FOLDER}/{name}")
            self._model.done = file.named_in = state
        if self._rng.random() < 0.5:
            await self._sync(inode, file)
        elif self._rng.random() < 0.5:
            await self._sync_names()
        await self._files.close(inode)

    async def _remove(self, name: str) -> None:
        """Unlink a file. Programs that have it open may continue to use it."""
        file = self._model.files[self._model.states[-1][name]]
        inode = await self._files.open(f"{FOLDER}/{name}")
        async with self._names:
            state = self._begin({}, without=name)
            await self._files.unlink(f"{FOLDER}/{name}")
            self._model.done = state
        if self._rng.random() < 0.5:
            await self._sync_names()
        await self._check_read_back(name, inode, file)
        await self._files.close(inode)

    def _begin(self, new: Names, without: str = "") -> int:
        """Record the start of a name operation. From now on a crash may leave its result."""
        names = {name: id for name, id in self._model.states[-1].items() if name != without} | new
        self._model.states.append(names)
        return len(self._model.states) - 1

    async def _write_block(self, inode: int, file: File, place: int) -> None:
        version = self._rng.getrandbits(32)
        self._model.written(file, place, version)
        await self._files.write(inode, place * BLOCK, Block(file.id, place, version).encode())

    async def _sync(self, inode: int, file: File) -> None:
        versions = {place: list(each) for place, each in file.versions.items()}
        before = File(file.id, versions, list(file.sizes))
        await self._files.sync(inode, data_only=self._rng.random() < 0.5)
        self._model.synced(file, before)

    async def _sync_names(self) -> None:
        state = self._model.done
        await self._files.sync_folder(FOLDER)
        self._model.names_synced(state)

    async def _check_read_back(self, name: str, inode: int, file: File) -> None:
        """Check that the program reads what it wrote last."""
        blocks = decode(name, await self._files.read(inode, 0, _FILE_BLOCKS_MAX * BLOCK))
        newest = [file.versions[place][-1] for place in range(file.size)]
        found = [block.version for block in blocks]
        assert found == newest, f"{name} reads {found} instead of {newest}"


def decode(name: str, data: bytes) -> list[Block]:
    assert len(data) % BLOCK == 0, f"{name} has {len(data)} bytes: a torn block"
    blocks = []
    for at in range(0, len(data), BLOCK):
        block = Block(*_HEAD.unpack_from(data, at))
        assert block.encode() == data[at : at + BLOCK], (
            f"{name}: a torn block at byte {at}, begins with {block}"
        )
        blocks.append(block)
    return blocks


async def read_back(files: OpenFiles) -> Seen:
    """Read the directory as a new writer finds it."""
    if not await files.exists(FOLDER):
        await files.make_folder(FOLDER)
    seen = {}
    for name, inode in (await files.names(FOLDER)).items():
        data = await files.read(inode, 0, await files.size(inode))
        seen[name] = decode(name, data)
    return seen
