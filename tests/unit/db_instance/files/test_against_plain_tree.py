"""Random operations on `files/` and on the reference model, with a crash at every commit.

Goal: after any commit, the volume has a tree that existed at some time, with whole blocks, no size without
its content, and all synced data.

Method: `PlainTree` performs the same operations. After each commit a new file system reads the pages, runs
its consistency check (`check`), and is compared with the model. Pages are evicted at any time, so any
operation may have to be retried.
"""

import errno
import stat
from collections.abc import Callable, Collection
from functools import partial
from itertools import count
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.files import ROOT, FileSystem, Sync
from db_instance.files.free_space import bitmap_page, free_runs, used_bits
from tests.harness.checkers.file_system import check
from tests.unit.db_instance.files.plain_tree import Node, PlainTree
from tests.unit.db_instance.files.volume_in_memory import VolumeInMemory, WholeVolume
from volume.ids import LSN_ZERO, Lsn, PageNumber
from volume.page import ZERO_PAGE

PAGE = 4096
BLOCK = 2 * PAGE
FILE = stat.S_IFREG | 0o600
DIRECTORY = stat.S_IFDIR | 0o700

names = st.sampled_from([b"a", b"b", b"c", b"t1_2", b"n" * 255, b"n" * 256])
some = st.integers(0, 1000)
"""An index that selects one of the existing objects, however many there are."""
sizes = st.one_of(st.integers(0, 3 * BLOCK), st.sampled_from([PAGE, BLOCK, 4 * BLOCK, 7 * BLOCK, 9 * BLOCK]))


LINK = stat.S_IFLNK | 0o777

Shape = dict[tuple[bytes, ...], tuple[int, int, int, bytes]]
"""Path -> inode number, mode, links, target of a symbolic link."""


def outcome(operation: Callable[[], Any]) -> tuple[Any, str]:
    """Return an operation's result, and the name of the error that it raises."""
    try:
        return operation(), ""
    except OSError as error:
        return None, errno.errorcode[error.errno or 0]


def assert_clean_if_it_says_so(stored: dict[PageNumber, bytes]) -> None:
    """Check that free pages are empty, unless their bitmap allows content."""
    bitmap = stored.get(bitmap_page(0), ZERO_PAGE)
    if not bitmap[0] >> bitmap_page(0) & 1:
        free = {page for run in free_runs(0, used_bits(0, bitmap)) for page in range(run.page, sum(run))}
        assert not [page for page, data in stored.items() if page in free and data != ZERO_PAGE]


class History:
    """The states in which a crash may leave one file: those that a sync saw, from the last completed sync on."""

    def __init__(self) -> None:
        self.versions = [b""]
        self.sizes = [0]
        self.first = 0

    def add(self, content: bytes) -> int:
        self.versions.append(content)
        self.sizes.append(len(content))
        return len(self.versions) - 1

    def explains(self, found: bytes) -> bool:
        """Is each block whole and from one of these states? The last block may be truncated."""
        versions = self.versions[self.first :]
        if not min(self.sizes[self.first :]) <= len(found) <= max(self.sizes[self.first :]):
            return False
        return all(
            any(version[at : at + BLOCK][: len(found) - at] == found[at : at + BLOCK] for version in versions)
            for at in range(0, len(found), BLOCK)
        )


class ContentOperations(RuleBasedStateMachine):
    """A state machine that writes, truncates and syncs two files."""

    @initialize(forgetful=st.booleans())
    def begin(self, forgetful: bool) -> None:
        self.forgetful = forgetful
        self.volume = VolumeInMemory()
        clock = count(1)
        self.files = FileSystem(self.volume, lambda: next(clock), lambda: self.volume.durable, FILE_NAMES)
        self.plain = PlainTree()
        self.nodes: dict[int, Node] = {ROOT: self.plain.root}
        self.histories: dict[int, History] = {}
        self.whole: dict[int, bool] = {}
        """Whether the file's last write ended where an engine's block ends."""
        self.shapes: list[Shape] = []
        self.found_shape = 0
        self.syncs: list[tuple[Sync, int, int, int, bool]] = []
        self.volume.after_commit = self.crash
        self.call(lambda: self.files.names.format(0, 0))
        self.remember_shape()
        self.volume.commit_all(self.files.metadata())
        for name in (b"a", b"b"):
            self.make(ROOT, self.plain.root, name, FILE)

    # Operations

    @rule(node=some, offset=sizes, size=sizes, fill=st.integers(1, 255))
    def write(self, node: int, offset: int, size: int, fill: int) -> None:
        ino, file = self.pick(node)
        if self.is_locked(ino):
            return
        data = bytes([fill]) * size
        if size:
            self.whole[ino] = (offset + size) % BLOCK == 0
        self.both(lambda: self.files.write(ino, offset, data), lambda: self.plain.write(file, offset, data))

    @rule(node=some, block=st.integers(0, 9), cut=st.integers(1, BLOCK - 1), fill=st.integers(1, 255))
    def write_in_halves(self, node: int, block: int, cut: int, fill: int) -> None:
        """The kernel splits the write of an engine's block. Other operations continue in between."""
        ino, file = self.pick(node)
        if not file.is_file or self.is_locked(ino):
            return
        data, at = bytes([fill]) * BLOCK, block * BLOCK
        self.call(lambda: self.files.write(ino, at, data[:cut]))
        self.histories[ino].add(file.content.ljust(at, b"\0"))
        self.volume.commit_all(self.call(lambda: self.files.sync(ino, own=False)))
        for index in range(len(self.syncs)):
            self.continue_sync(index)
        self.volume.commit_all(self.files.metadata())
        self.call(lambda: self.files.write(ino, at + cut, data[cut:]))
        self.plain.write(file, at, data)
        self.whole[ino] = True

    @rule(node=some)
    def write_ended(self, node: int) -> None:
        ino, file = self.pick(node)
        if file.is_file:
            self.call(lambda: self.files.write_ended(ino))
            self.whole[ino] = True

    @rule(node=some, size=sizes)
    def truncate(self, node: int, size: int) -> None:
        ino, file = self.pick(node)
        if self.is_locked(ino):
            return
        self.both(lambda: self.files.truncate(ino, size), lambda: self.plain.truncate(file, size))
        if file.is_file:
            self.histories[ino].sizes.append(size)
            self.whole[ino] = True

    @rule(node=some, own=st.booleans(), data_only=st.booleans())
    def sync(self, node: int, own: bool, data_only: bool) -> None:
        """Start a sync. `continue_sync` commits its portions, between other operations."""
        ino, file = self.pick(node)
        sync = self.call(lambda: self.files.sync(ino, own=own, data_only=data_only))
        version = self.histories[ino].add(file.content) if file.is_file else 0
        if own:
            self.whole[ino] = True
        elif not self.whole.get(ino, True):
            version = 0  # The last block may stay behind.
        self.syncs.append((sync, ino, version, len(self.shapes) - 1, own))

    @precondition(lambda self: self.syncs)
    @rule(which=some)
    def continue_sync(self, which: int) -> None:
        index = which % len(self.syncs)
        sync, ino, version, shape, _ = self.syncs[index]
        if (pages := sync.take()) is not None:
            sync.committed(self.volume.commit(pages))
            return
        del self.syncs[index]
        self.must_be_there(sync.lsn, ino, version, shape)

    @rule()
    def flush(self) -> None:
        for ino in self.files.dirty_inodes():
            self.sync_in_background(ino)
        now = len(self.shapes) - 1
        names = self.files.metadata()
        self.volume.commit_all(names)
        assert self.files.metadata().take() is None
        self.must_be_there(names.lsn, ROOT, 0, now)

    @rule(count=st.integers(1, 9))
    def empty_free_pages(self, count: int) -> None:
        self.files.space.find_far_pages()
        if pages := self.files.space.take_stale(count):
            self.volume.commit(dict.fromkeys(pages, ZERO_PAGE))

    @rule()
    def trim(self) -> None:
        self.files.trim()

    @rule()
    def become_durable(self) -> None:
        self.volume.durable = self.volume.lsn

    # Checks

    @invariant()
    def same_tree(self) -> None:
        if not hasattr(self, "files"):
            return
        for ino, node in self.nodes.items():
            found = self.call(lambda ino=ino: self.files.attributes(ino))
            assert (found.mode, found.links) == (node.mode, node.links)
            if node.is_directory:
                entries = self.call(lambda ino=ino: self.files.names.entries(ino))
                assert {entry.name: self.nodes[entry.ino] for entry in entries} == node.names
            else:
                read = self.files.names.readlink if node.mode == LINK else self.files.read
                args = () if node.mode == LINK else (0, 1 << 20)
                assert self.call(partial(read, ino, *args)) == node.content
                assert found.size == len(node.content)

    def crash(self) -> None:
        """Open the volume's current state as a new instance does."""
        shape = self.open(self.volume.stored, self.histories)
        while self.shapes[self.found_shape] != shape:
            self.found_shape += 1
            assert self.found_shape < len(self.shapes), f"this tree never was, or was before: {shape}"

    def must_be_there(self, lsn: Lsn, ino: int, version: int, shape: int) -> None:
        """Record a completed sync. From this commit on, no crash may lose what it saw."""
        if ino in self.histories:
            self.histories[ino].first = max(self.histories[ino].first, version)
        found = self.open(self.volume.states[lsn], {ino} & self.histories.keys())
        assert found in self.shapes[shape:], "a name is missing after fsync"
        self.found_shape = max(self.found_shape, shape)

    def open(self, stored: dict[PageNumber, bytes], judged: Collection[int]) -> Shape:
        """Check the tree that a new instance finds, and the content of these files. Returns the names."""
        volume = WholeVolume(stored)
        assert check(volume) == []
        assert_clean_if_it_says_so(stored)
        files = FileSystem(volume, lambda: 0, lambda: LSN_ZERO, FILE_NAMES)
        shape: Shape = {}
        to_do: list[tuple[tuple[bytes, ...], int]] = [((), ROOT)]
        while to_do:
            path, ino = to_do.pop()
            found = files.attributes(ino)
            target = files.names.readlink(ino) if found.mode == LINK else b""
            shape[path] = (ino, found.mode, found.links, target)
            if stat.S_ISDIR(found.mode):
                to_do += [((*path, entry.name), entry.ino) for entry in files.names.entries(ino)]
            elif ino in judged:
                content = files.read(ino, 0, 1 << 20)
                allowed = (
                    not content
                    if FILE_NAMES.is_temporary(path[-1])
                    else self.histories[ino].explains(content)
                )
                assert allowed, f"{path}: no sync has seen these {len(content)} bytes"
        return shape

    # Helpers

    def make(self, ino: int, directory: Node, name: bytes, mode: int) -> None:
        created = self.both(
            lambda: self.files.names.create(ino, name, mode, 0, 0),
            lambda: self.plain.create(directory, name, mode),
        )
        if created is not None and stat.S_ISREG(mode):
            self.histories[created[0]] = History()

    def call(self, operation: Callable[[], Any]) -> Any:
        if self.forgetful:
            self.volume.in_memory.clear()
        return self.volume.call(self.files, operation)

    def both(self, ours: Callable[[], Any], theirs: Callable[[], Any]) -> tuple[Any, Any] | None:
        """Apply an operation to both trees. Both must allow it, or reject it for the same reason."""
        expected, refused = outcome(theirs)
        result, error = outcome(lambda: self.call(ours))
        assert error == refused
        if error:
            return None
        if isinstance(expected, Node):
            self.nodes[result] = expected
        self.remember_shape()
        return result, expected

    def remember_shape(self) -> None:
        numbers = {id(node): ino for ino, node in self.nodes.items()}
        shape: Shape = {}
        to_do: list[tuple[tuple[bytes, ...], Node]] = [((), self.plain.root)]
        while to_do:
            path, node = to_do.pop()
            target = node.content if node.mode == LINK else b""
            shape[path] = (numbers[id(node)], node.mode, node.links, target)
            to_do += [((*path, name), below) for name, below in node.names.items()]
        self.shapes.append(shape)

    def pick(self, which: int, *, directory: bool = False) -> tuple[int, Node]:
        """Pick a file or a directory, and occasionally the wrong kind."""
        found = list(self.nodes.items())
        if which % 8:
            found = [(ino, node) for ino, node in found if node.is_directory == directory] or found
        return found[which // 8 % len(found)]

    def is_locked(self, ino: int) -> bool:
        """The kernel blocks writes to a file during that file's fsync."""
        return any(own and ino == syncing for _, syncing, _, _, own in self.syncs)

    def sync_in_background(self, ino: int) -> None:
        sync = self.call(lambda: self.files.sync(ino, own=False))
        self.histories[ino].add(self.nodes[ino].content)
        self.volume.commit_all(sync)


class Operations(ContentOperations):
    """The state machine with all operations, including those on names."""

    @rule(parent=some, name=names, mode=st.sampled_from([FILE, FILE, FILE, DIRECTORY]))
    def create(self, parent: int, name: bytes, mode: int) -> None:
        ino, directory = self.pick(parent, directory=True)
        self.make(ino, directory, name, mode)

    @rule(parent=some, name=names, to=st.binary(min_size=1, max_size=9))
    def symlink(self, parent: int, name: bytes, to: bytes) -> None:
        ino, directory = self.pick(parent, directory=True)
        self.both(
            lambda: self.files.names.symlink(ino, name, to, 0, 0),
            lambda: self.plain.create(directory, name, LINK, to),
        )

    @rule(node=some, parent=some, name=names)
    def link(self, node: int, parent: int, name: bytes) -> None:
        ino, old = self.pick(node)
        to, directory = self.pick(parent, directory=True)
        self.both(lambda: self.files.names.link(ino, to, name), lambda: self.plain.link(old, directory, name))

    @rule(parent=some, name=names, directory=st.booleans())
    def remove(self, parent: int, name: bytes, directory: bool) -> None:
        ino, node = self.pick(parent, directory=True)
        if directory:
            self.both(lambda: self.files.names.rmdir(ino, name), lambda: self.plain.rmdir(node, name))
        else:
            self.both(lambda: self.files.names.unlink(ino, name), lambda: self.plain.unlink(node, name))

    @rule(parent=some, name=names, other=some, new=names)
    def rename(self, parent: int, name: bytes, other: int, new: bytes) -> None:
        ino, source = self.pick(parent, directory=True)
        to, target = self.pick(other, directory=True)
        self.both(
            lambda: self.files.names.rename(ino, name, to, new),
            lambda: self.plain.rename(source, name, target, new),
        )

    @rule(node=some)
    def forget(self, node: int) -> None:
        """The kernel forgets an inode."""
        ino, node_ = self.pick(node)
        self.call(lambda: self.files.names.forget(ino))
        if node_.links == 0:
            del self.nodes[ino]
            self.histories.pop(ino, None)
            # A pending sync does not concern the next inode with this number.
            self.syncs = [(sync, 0 if of == ino else of, *rest) for sync, of, *rest in self.syncs]


@pytest.mark.parametrize("machine", [ContentOperations, Operations])
def test_a_crash_at_any_commit_leaves_a_tree_that_once_existed(
    machine: type[ContentOperations], monkeypatch: pytest.MonkeyPatch
) -> None:
    # Small files are then synced in several portions, and a few operations are a commit of their own.
    monkeypatch.setattr("db_instance.files.new_blocks.PORTION_PAGES", 3)
    monkeypatch.setattr("db_instance.files.inodes._OPERATIONS_MAX", 4)
    monkeypatch.setattr("db_instance.files.inodes._OBJECTS_MAX", 0)
    # Files move from the volume's end into a hole of two pages.
    monkeypatch.setattr("db_instance.files.free_runs._LONG", 2)
    monkeypatch.setattr("db_instance.files.free_runs._FOR_INODES", 20)
    monkeypatch.setattr("db_instance.files.free_space._LOOSE_PAGES", -3)
    monkeypatch.setattr("db_instance.files.free_space._ROOM_TO_MOVE", 300)
    run_state_machine_as_test(
        machine, settings=settings(max_examples=30, stateful_step_count=50, deadline=None)
    )
