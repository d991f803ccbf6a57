"""What the kernel's requests do to the file system, without a kernel."""

import stat
import struct

import pytest

from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.files import ROOT, FileSystem
from db_instance.mount.protocol import Header, Operation
from db_instance.mount.requests import Requests
from tests.unit.db_instance.files.volume_in_memory import VolumeInMemory, WholeVolume

WRITER, OTHER = 77, 78
HALF = bytes(range(1, 8)) * 1024


class Kernel:
    """A simulated kernel, which sends the requests that a program's thread would cause."""

    def __init__(self) -> None:
        self.volume = VolumeInMemory()
        self.files = self.open(self.volume)
        self.volume.call(self.files, lambda: self.files.names.format(0, 0))
        self.requests = Requests(self.files, lambda: 0, lambda: False)

    def open(self, pages: VolumeInMemory | WholeVolume) -> FileSystem:
        return FileSystem(pages, lambda: 0, lambda: self.volume.durable, FILE_NAMES)

    def ask(self, operation: Operation, node: int, body: bytes = b"", thread: int = WRITER) -> bytes:
        header = Header(40 + len(body), operation, 1, node, 0, 0, thread)
        self.requests.on_next_request(header)
        if operation == Operation.READ:
            return b""  # the server answers it
        method = self.requests.methods[operation]
        return self.volume.call(self.files, lambda: method(header, memoryview(body)))

    def create(self, name: bytes) -> int:
        answer = self.ask(
            Operation.MKNOD, ROOT, struct.pack("<IIII", stat.S_IFREG | 0o600, 0, 0, 0) + name + b"\0"
        )
        return int.from_bytes(answer[:8], "little")

    def write(self, node: int, offset: int, data: bytes) -> None:
        self.ask(Operation.WRITE, node, struct.pack("<QQIIQII", 0, offset, len(data), 0, 0, 0, 0) + data)

    def committed(self, node: int) -> bytes:
        """Return what a crash leaves of a file after the background flush."""
        for ino in self.files.dirty_inodes():
            self.volume.commit_all(self.files.sync(ino, own=False))
        self.volume.commit_all(self.files.metadata())
        return self.open(WholeVolume(self.volume.stored)).read(node, 0, 1 << 20)


READ = struct.pack("<QQIIQII", 0, 0, 4096, 0, 0, 0, 0)


@pytest.mark.parametrize(
    ("why", "operation", "body", "thread", "is_over"),
    [
        ("it asks for attributes", Operation.GETATTR, b"", WRITER, True),
        ("memory that it writes is a mapped file", Operation.READ, READ, WRITER, False),
        ("another thread says nothing", Operation.GETATTR, b"", OTHER, False),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_when_a_write_is_complete(
    why: str, operation: Operation, body: bytes, thread: int, is_over: bool
) -> None:
    """The kernel may send one write() as several requests, so what ends inside a block is held back at first."""
    kernel = Kernel()
    node = kernel.create(b"a")
    kernel.write(node, 0, HALF)
    assert kernel.committed(node) == b""
    kernel.ask(operation, node, body, thread)
    assert kernel.committed(node) == (HALF if is_over else b"")


def test_a_block_that_came_in_halves_is_committed_whole() -> None:
    kernel = Kernel()
    node = kernel.create(b"a")
    kernel.write(node, 0, HALF)
    kernel.write(node, len(HALF), bytes(1024))
    assert kernel.committed(node) == HALF + bytes(1024)


def test_a_thread_that_wrote_whole_blocks_does_not_end_the_write_of_another() -> None:
    kernel = Kernel()
    node = kernel.create(b"a")
    kernel.ask(Operation.WRITE, node, struct.pack("<QQI20x", 0, 0, 8192) + b"w" * 8192, OTHER)
    kernel.write(node, 8192, HALF)
    kernel.ask(Operation.GETATTR, node, b"", OTHER)
    assert kernel.committed(node) == b"w" * 8192


def test_a_node_is_forgotten_with_its_last_reference() -> None:
    kernel = Kernel()
    node = kernel.create(b"a")
    kernel.ask(Operation.LOOKUP, ROOT, b"a\0")
    header = Header(48, Operation.FORGET, 0, node, 0, 0, 0)
    one = memoryview(struct.pack("<Q", 1))
    assert kernel.requests.forgotten(header, one) == []
    assert kernel.requests.forgotten(header, one) == [node]


def test_only_a_hole_can_be_zeroed_without_writing() -> None:
    kernel = Kernel()
    node, zero_range = kernel.create(b"a"), struct.pack("<QQQII", 0, 0, 1 << 20, 0x10, 0)
    kernel.ask(Operation.FALLOCATE, node, zero_range)
    assert kernel.committed(node) == bytes(1 << 20)
    kernel.write(node, 8192, HALF)
    with pytest.raises(OSError, match="mode 0x10"):
        kernel.ask(Operation.FALLOCATE, node, zero_range)
