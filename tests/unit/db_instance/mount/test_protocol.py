"""The kernel's messages, as bytes that linux/fuse.h describes."""

import errno
import stat
import struct

import pytest

from db_instance.files import Attributes, Entry
from db_instance.mount import protocol
from db_instance.mount.protocol import Header, Operation

FILE = Attributes(
    ino=7,
    mode=stat.S_IFREG | 0o600,
    links=1,
    uid=101,
    gid=104,
    rdev=0,
    size=8192,
    blocks=16,
    atime_ns=-1,
    mtime_ns=1_000_000_002,
    ctime_ns=3,
)
NOW_NS = 1_700_000_000_000_000_123


def body(text: bytes) -> memoryview:
    return memoryview(text)


def test_a_header() -> None:
    message = struct.pack("<IIQQIIIHH", 57, 1, 99, 1, 101, 104, 4711, 0, 0) + b"base\0"
    assert protocol.decode_header(bytearray(message)) == Header(57, 1, 99, 1, 101, 104, 4711)


def test_bodies_with_names() -> None:
    assert protocol.decode_name(body(b"base\0")) == b"base"
    assert protocol.decode_two_names(body(b"link\0the/target\0")) == (b"link", b"the/target")
    mknod, mkdir = struct.pack("<IIII", 0o100600, 0, 0o77, 0), struct.pack("<II", 0o700, 0o77)
    assert protocol.decode_mknod(body(mknod + b"new\0")) == (b"new", 0o100600, 0)
    assert protocol.decode_mkdir(body(mkdir + b"new\0")) == (b"new", 0o40700)
    assert protocol.decode_rename(body(struct.pack("<Q", 5) + b"a\0b\0")) == (b"a", 5, b"b")
    assert protocol.decode_link(body(struct.pack("<Q", 7) + b"also\0")) == (7, b"also")


def test_a_write_does_not_copy_the_buffer() -> None:
    message = struct.pack("<QQIIQII", 0, 8192, 4, 0, 0, 0, 0) + b"data" + b"of an earlier request"
    assert protocol.decode_write(body(message)) == (8192, b"data")


@pytest.mark.parametrize(
    ("why", "valid", "expected"),
    [
        ("size only", 1 << 3, {"size": 5000}),
        ("mode and owner", 0b111, {"mode": 0o600, "uid": 101, "gid": 104}),
        ("times as given", 1 << 4 | 1 << 5, {"atime_ns": -999_999_995, "mtime_ns": 2_000_000_006}),
        ("times are now", 0b1_1011_0000, {"atime_ns": NOW_NS, "mtime_ns": NOW_NS}),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_setattr(why: str, valid: int, expected: dict[str, int]) -> None:
    message = struct.pack("<IIQQQqqqIIIIIIII", valid, 0, 0, 5000, 0, -1, 2, 3, 5, 6, 7, 0o600, 0, 101, 104, 0)
    assert protocol.decode_setattr(body(message), NOW_NS) == expected


def test_forgetting() -> None:
    one, batch = (
        Header(0, operation, 0, 7, 0, 0, 0) for operation in (Operation.FORGET, Operation.BATCH_FORGET)
    )
    assert protocol.decode_forget(one, body(struct.pack("<Q", 3))) == [(7, 3)]
    several = struct.pack("<IIQQQQ", 2, 0, 7, 3, 8, 1)
    assert protocol.decode_forget(batch, body(several)) == [(7, 3), (8, 1)]


def test_only_what_we_serve_is_accepted() -> None:
    everything = protocol.initialised(body(struct.pack("<IIII", 7, 45, 131072, 0xFFFFFFFF)))
    major, minor, read_ahead, flags, *_ = struct.unpack_from("<IIIIHHII", everything)
    assert (major, minor, read_ahead) == (7, 31, 131072)
    truncates_on_open, writeback_cache, kills_set_id_bits = 1 << 3, 1 << 16, 1 << 19
    assert flags & (truncates_on_open | writeback_cache | kills_set_id_bits) == 0
    assert flags & 1 << 17, "files would be opened with a message each"
    nothing = protocol.initialised(body(struct.pack("<IIII", 7, 45, 131072, 0)))
    assert struct.unpack_from("<IIII", nothing)[3] == 0


def test_an_old_kernel_is_refused() -> None:
    with pytest.raises(OSError, match=r"speaks FUSE 7\.30"):
        protocol.initialised(body(struct.pack("<IIII", 7, 30, 131072, 0)))


def test_attributes() -> None:
    fields = struct.unpack("<QIIQQQqqqIIIIIIIIII", protocol.attributes(FILE))
    assert fields[3:] == (7, 8192, 16, -1, 1, 0, 999_999_999, 2, 3, 0o100600, 1, 101, 104, 0, 4096, 0)
    assert protocol.entry(FILE)[:8] == struct.pack("<Q", 7)
    assert protocol.entry(FILE)[40:] == protocol.attributes(FILE)[16:]
    assert len(protocol.NO_ENTRY) == len(protocol.entry(FILE))


def test_answers() -> None:
    assert protocol.answer_header(99, 8) == struct.pack("<IiQ", 24, 0, 99)
    assert protocol.refusal(99, errno.ENOSPC) == struct.pack("<IiQ", 16, -errno.ENOSPC, 99)


def lines(answer: bytes) -> list[tuple[int, int, bytes]]:
    """Return the inode, next offset and name of each directory entry, parsed as the kernel does."""
    found, at = [], 0
    while at < len(answer):
        ino, following, length, _ = struct.unpack_from("<QQII", answer, at)
        found.append((ino, following, answer[at + 24 : at + 24 + length]))
        at += (24 + length + 7) // 8 * 8
    return found


def test_a_directory_is_read_in_parts() -> None:
    listing = [Entry(b"x" * (1 + n % 30), n, stat.S_IFREG) for n in range(100)]
    seen: list[tuple[int, int, bytes]] = []
    while part := lines(protocol.directory(listing, len(seen), 512)):
        seen += part
    assert seen == [(n, n + 1, b"x" * (1 + n % 30)) for n in range(100)]
