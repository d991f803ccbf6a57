"""The namespace operations: create, look up, link, rename and remove.

Each operation first reads and checks everything that it needs, which may raise PagesMissing, VolumeTooSmall or
OSError. It makes its changes only after that, so an operation that raises has changed nothing.
"""

import errno
import stat
from collections.abc import Callable
from typing import Final

from db_instance.files.body import PAYLOAD_BYTES, Body
from db_instance.files.directory import NAME_BYTES_MAX, Directory, Entry
from db_instance.files.free_space import ORPHANS, ROOT, SUPERBLOCK, FreeSpace
from db_instance.files.inode import Inode
from db_instance.files.inodes import Inodes
from db_instance.files.superblock import encode_superblock
from db_instance.files.tree import Tree

LINKS_MAX: Final = 65_000
"""The same limit as on ext4."""

_SLASH: Final = ord("/")
"""A search in bytes is several times faster for a number than for bytes."""


class Names:
    """The POSIX operations on directory entries, by inode number."""

    def __init__(
        self,
        space: FreeSpace,
        inodes: Inodes,
        now_ns: Callable[[], int],
        is_temporary: Callable[[bytes], bool],
    ) -> None:
        self._inodes = inodes
        self._tree = Tree(space, inodes, now_ns)
        self._now_ns = now_ns
        self._is_temporary = is_temporary

    def format(self, uid: int, gid: int) -> None:
        """Create an empty tree. The next sync commits it."""
        for ino in (ROOT, ORPHANS):
            inode = self._new_inode(ino, stat.S_IFDIR | 0o700, uid, gid)
            inode.parent = ino
            self._inodes.add(inode)
        self._inodes.other_pages[SUPERBLOCK] = encode_superblock(is_wide=False)

    def lookup(self, parent: int, name: bytes) -> int:
        if (ino := self.find(parent, name)) is None:
            raise OSError(errno.ENOENT, f"no {name!r}")
        return ino

    def find(self, parent: int, name: bytes) -> int | None:
        """Like `lookup`, but return None for a missing name. PostgreSQL looks up several of those for each file
        that it drops."""
        directory = self._tree.directory(parent)
        if (entry := directory.get(name)) is None:
            _check_name(name)
            return None
        if self._inodes.known(entry.ino) is None:
            self._inodes.load_together(entry.ino, directory.neighbours(name))
        return entry.ino

    def entries(self, ino: int) -> list[Entry]:
        """Return the entries of a directory, without "." and ".."."""
        return self._tree.directory(ino).entries()

    def create(
        self, parent: int, name: bytes, mode: int, uid: int, gid: int, rdev: int = 0, target: bytes = b""
    ) -> int:
        """Create a file, a directory, a FIFO, or a symbolic link to `target`. The type is in the mode."""
        self._check_new_name(parent, name)
        if stat.S_ISDIR(mode):
            _check_links(self._inodes.inode(parent))
        self._tree.prepare()
        temporary = stat.S_ISREG(mode) and self._is_temporary(name)
        inode = self._new_inode(self._tree.new_page(), mode, uid, gid, is_temporary=temporary)
        inode.rdev = rdev
        if target:
            inode.content = Body.of_link(target)
        self._inodes.add(inode)
        self._tree.add_name(parent, name, inode)
        self._inodes.end_operation()
        return inode.ino

    def symlink(self, parent: int, name: bytes, target: bytes, uid: int, gid: int) -> int:
        if not target:
            raise OSError(errno.ENOENT, "a symbolic link to nothing")
        if len(target) > PAYLOAD_BYTES:
            raise OSError(errno.ENAMETOOLONG, f"a symbolic link of {len(target)} bytes")
        return self.create(parent, name, stat.S_IFLNK | 0o777, uid, gid, target=target)

    def readlink(self, ino: int) -> bytes:
        inode = self._inodes.inode(ino)
        if not isinstance(inode.content, Body) or not stat.S_ISLNK(inode.mode):
            raise OSError(errno.EINVAL, f"inode {ino} is not a symbolic link")
        return inode.content.target

    def link(self, ino: int, parent: int, name: bytes) -> None:
        inode = self._inodes.inode(ino)
        self._check_new_name(parent, name)
        if inode.is_directory:
            raise OSError(errno.EPERM, "a second name for a directory")
        if not inode.links:
            raise OSError(errno.ENOENT, f"inode {ino} was removed")
        _check_links(inode)
        _check_same_device(inode, self._is_temporary(name))
        self._tree.prepare()
        inode.links += 1
        self._tree.add_name(parent, name, inode)
        self._inodes.end_operation()

    def unlink(self, parent: int, name: bytes) -> None:
        inode = self._inodes.inode(_find(self._tree.directory(parent), name).ino)
        if inode.is_directory:
            raise OSError(errno.EISDIR, f"{name!r} is a directory")
        self._remove(parent, name, inode)

    def rmdir(self, parent: int, name: bytes) -> None:
        inode = self._inodes.inode(_find(self._tree.directory(parent), name).ino)
        if not isinstance(inode.content, Directory):
            raise OSError(errno.ENOTDIR, f"{name!r} is not a directory")
        _check_empty(inode.content)
        self._remove(parent, name, inode)

    def rename(self, parent: int, name: bytes, new_parent: int, new_name: bytes) -> None:
        moved = self._inodes.inode(_find(self._tree.directory(parent), name).ino)
        _check_name(new_name)
        found = self._tree.directory(new_parent).get(new_name)
        there = None if found is None else self._inodes.inode(found.ino)
        if there is moved:
            return
        self._check_move(moved, new_parent, new_name)
        if there is not None:
            _check_replaced(moved, there)
        self._tree.prepare()

        self._tree.remove_name(parent, name, moved)
        if there is not None:
            self._tree.remove_name(new_parent, new_name, there)
            self._tree.drop_link(there)
        self._tree.add_name(new_parent, new_name, moved)
        self._inodes.end_operation()

    def forget(self, ino: int) -> None:
        """Release an inode that no program uses any more: delete it if it has no name, or else drop it from memory
        if possible."""
        inode = self._inodes.known(ino)
        if inode is None:
            return
        if not inode.links:
            self._tree.prepare_deletion(inode)
            self._tree.delete(inode)
            self._inodes.end_operation()
        elif ino not in (ROOT, ORPHANS):
            self._inodes.release(inode)

    def delete_orphans(self) -> None:
        """Delete the files that were unlinked but still open when the last writer stopped. Call this before the mount."""
        orphans = [self._inodes.inode(entry.ino) for entry in self.entries(ORPHANS)]
        for inode in orphans:
            self._tree.prepare_deletion(inode)
        for inode in orphans:
            self._tree.delete(inode)
            self._inodes.end_operation()

    def _new_inode(self, ino: int, mode: int, uid: int, gid: int, *, is_temporary: bool = False) -> Inode:
        now, links = self._now_ns(), 2 if stat.S_ISDIR(mode) else 1
        content = self._inodes.new_content(mode, is_temporary=is_temporary)
        return Inode(ino, mode, links, uid, gid, now, now, now, content, is_temporary=is_temporary)

    def _remove(self, parent: int, name: bytes, inode: Inode) -> None:
        self._tree.prepare()
        self._tree.remove_name(parent, name, inode)
        self._tree.drop_link(inode)
        self._inodes.end_operation()

    def _check_new_name(self, parent: int, name: bytes) -> None:
        _check_name(name)
        if self._tree.directory(parent).get(name) is not None:
            raise OSError(errno.EEXIST, f"{name!r} exists")
        if not self._inodes.inode(parent).links:
            raise OSError(errno.ENOENT, f"directory {parent} was removed")

    def _check_move(self, inode: Inode, parent: int, name: bytes) -> None:
        _check_same_device(inode, self._is_temporary(name))
        target = self._inodes.inode(parent)
        if not target.links:
            raise OSError(errno.ENOENT, f"directory {parent} was removed")
        if not inode.is_directory or inode.parent == parent:
            return
        _check_links(target)
        while target.ino != ROOT:
            if target is inode:
                raise OSError(errno.EINVAL, f"move directory {inode.ino} below itself")
            target = self._inodes.inode(target.parent)


def _find(directory: Directory, name: bytes) -> Entry:
    _check_name(name)
    entry = directory.get(name)
    if entry is None:
        raise OSError(errno.ENOENT, f"no {name!r}")
    return entry


def _check_name(name: bytes) -> None:
    if len(name) > NAME_BYTES_MAX:
        raise OSError(errno.ENAMETOOLONG, f"a name of {len(name)} bytes")
    if name in (b"", b".", b"..") or _SLASH in name or 0 in name:
        raise OSError(errno.EINVAL, f"{name!r} cannot be a name")


def _check_links(inode: Inode) -> None:
    if inode.links >= LINKS_MAX:
        raise OSError(errno.EMLINK, f"inode {inode.ino} has {inode.links} links")


def _check_same_device(inode: Inode, temporary: bool) -> None:
    """Raise EXDEV if a new name would make a file temporary, or permanent. Programs then copy the file instead."""
    if stat.S_ISREG(inode.mode) and inode.is_temporary != temporary:
        raise OSError(errno.EXDEV, f"the new name is on another disk than inode {inode.ino}")


def _check_empty(directory: Directory) -> None:
    if len(directory):
        raise OSError(errno.ENOTEMPTY, f"the directory has {len(directory)} entries")


def _check_replaced(moved: Inode, there: Inode) -> None:
    if isinstance(there.content, Directory):
        if not moved.is_directory:
            raise OSError(errno.EISDIR, "the new name belongs to a directory")
        _check_empty(there.content)
    elif moved.is_directory:
        raise OSError(errno.ENOTDIR, "the new name belongs to something that is not a directory")
