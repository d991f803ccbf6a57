"""The inode of a file, directory, symbolic link or FIFO: its attributes and their encoding.

The number of an inode is the number of the page that holds it.

    offset  size  field
    ------  ----  -----
         0     4  magic      "6INO"
         4     4  mode       type and permissions, as stat(2) has them
         8     4  links      names that lead here; for a directory also its "." and the ".." of its subdirectories
        12     4  uid
        16     4  gid
        20     4  rdev
        24     4  parent     of a directory: the directory that contains it; else 0. The lower 32 bits.
        28     2  flags      bit 0: a temporary file
        30     2  parent     the upper bits
        32     8  atime_ns   nanoseconds since 1970, signed
        40     8  mtime_ns
        48     8  ctime_ns
        56     n  body       see body.py

All integers are little-endian.
"""

import stat
import struct
from dataclasses import dataclass
from typing import Final, NamedTuple

from db_instance.files.body import BODY_BYTES, Body
from db_instance.files.directory import Directory
from db_instance.files.file import RegularFile
from db_instance.files.file_names import Purpose
from db_instance.files.pages import LOW_BITS, PAGE
from volume.errors import CorruptPage

_INODE: Final = struct.Struct("<4sIIIIIIHHqqq")
assert _INODE.size == PAGE - BODY_BYTES

_MAGIC: Final = b"6INO"
_TEMPORARY: Final = 1
_SECTORS: Final = PAGE // 512

Content = RegularFile | Directory | Body
"""The body of a symbolic link holds the link's target. The body of a fifo is empty."""


class Attributes(NamedTuple):
    """What stat(2) returns."""

    ino: int
    mode: int
    links: int
    uid: int
    gid: int
    rdev: int
    size: int
    blocks: int
    """The allocated size, in units of 512 bytes."""
    atime_ns: int
    mtime_ns: int
    ctime_ns: int


@dataclass(slots=True, eq=False)
class Inode:
    """An inode in memory: its attributes and its content."""

    ino: int
    mode: int
    links: int
    uid: int
    gid: int
    atime_ns: int
    mtime_ns: int
    ctime_ns: int
    content: Content
    rdev: int = 0
    parent: int = 0
    is_temporary: bool = False
    purpose: Purpose = Purpose.OTHER
    """This is not stored. It is known once a program has used the inode's name."""

    @property
    def body(self) -> Body:
        return self.content if isinstance(self.content, Body) else self.content.body

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.mode)

    def attributes(self) -> Attributes:
        content = self.content
        if isinstance(content, RegularFile):
            size, blocks = content.size, content.blocks
        elif isinstance(content, Directory):
            size, blocks = content.body.size, content.body.extents.total
        else:
            size, blocks = len(content.target), 0
        fields = (self.ino, self.mode, self.links, self.uid, self.gid, self.rdev, size, blocks * _SECTORS)
        return tuple.__new__(Attributes, (*fields, self.atime_ns, self.mtime_ns, self.ctime_ns))

    def encode(self) -> bytes:
        return self.encode_short().ljust(PAGE, b"\0")

    def encode_short(self) -> bytes:
        """Return the inode's page without its zero padding."""
        owner = (self.mode, self.links, self.uid, self.gid, self.rdev, self.parent & LOW_BITS)
        flags = _TEMPORARY if self.is_temporary else 0
        head = _INODE.pack(
            _MAGIC, *owner, flags, self.parent >> 32, self.atime_ns, self.mtime_ns, self.ctime_ns
        )
        stored = b"" if self.is_temporary else self.body.stored
        return head + stored

    @classmethod
    def decode(cls, ino: int, data: bytes) -> "Inode":
        """Decode an inode whose `content` is the stored body. The caller replaces that for files and directories."""
        magic, mode, links, uid, gid, rdev, low, flags, high, atime, mtime, ctime = _INODE.unpack_from(data)
        if magic != _MAGIC or flags & ~_TEMPORARY:
            raise CorruptPage(f"read inode {ino}: the page begins with {magic!r}, flags {flags:#x}")
        content = Body(data[_INODE.size :])
        parent, is_temporary = high << 32 | low, bool(flags & _TEMPORARY)
        return cls(ino, mode, links, uid, gid, atime, mtime, ctime, content, rdev, parent, is_temporary)
