"""The reference model of a directory tree, with which `files/` is compared."""

import errno
import stat
from dataclasses import dataclass, field

from db_instance.engines.postgres.files.file_names import FILE_NAMES

NAME_BYTES_MAX = 255


@dataclass(eq=False)
class Node:
    """A file, directory or symbolic link of the model."""

    mode: int
    is_temporary: bool = False
    links: int = 1
    content: bytes = b""
    """A file's content, or the target of a symbolic link."""
    names: dict[bytes, "Node"] = field(default_factory=dict)
    parent: "Node | None" = None

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.mode)

    @property
    def is_file(self) -> bool:
        return stat.S_ISREG(self.mode)


def refuse(*reasons: tuple[bool, int]) -> None:
    for applies, code in reasons:
        if applies:
            raise OSError(code, "")


class PlainTree:
    """A directory tree in memory, with the errors of POSIX."""

    def __init__(self) -> None:
        self.root = Node(stat.S_IFDIR | 0o700, links=2)
        self.root.parent = self.root

    def create(self, parent: Node, name: bytes, mode: int, content: bytes = b"") -> Node:
        self._check_new_name(parent, name)
        node = Node(mode, is_temporary=stat.S_ISREG(mode) and FILE_NAMES.is_temporary(name))
        node.content = content
        node.links = 2 if node.is_directory else 1
        self._add(parent, name, node)
        return node

    def link(self, node: Node, parent: Node, name: bytes) -> None:
        self._check_new_name(parent, name)
        refuse(
            (node.is_directory, errno.EPERM),
            (node.links == 0, errno.ENOENT),
            (self._other_disk(node, name), errno.EXDEV),
        )
        node.links += 1
        self._add(parent, name, node)

    def unlink(self, parent: Node, name: bytes) -> None:
        node = self._find(parent, name)
        refuse((node.is_directory, errno.EISDIR))
        self._remove(parent, name)
        node.links -= 1

    def rmdir(self, parent: Node, name: bytes) -> None:
        node = self._find(parent, name)
        refuse((not node.is_directory, errno.ENOTDIR), (bool(node.names), errno.ENOTEMPTY))
        self._remove(parent, name)
        node.links = 0

    def rename(self, parent: Node, name: bytes, new_parent: Node, new_name: bytes) -> None:
        node = self._find(parent, name)
        refuse(
            (len(new_name) > NAME_BYTES_MAX, errno.ENAMETOOLONG),
            (not new_parent.is_directory, errno.ENOTDIR),
        )
        there = new_parent.names.get(new_name)
        if there is node:
            return
        self._check_move(node, new_parent, new_name)
        if there is not None:
            refuse(
                (there.is_directory and not node.is_directory, errno.EISDIR),
                (node.is_directory and not there.is_directory, errno.ENOTDIR),
                (bool(there.names), errno.ENOTEMPTY),
            )
        self._remove(parent, name)
        if there is not None:
            self._remove(new_parent, new_name)
            there.links = 0 if there.is_directory else there.links - 1
        self._add(new_parent, new_name, node)

    def write(self, node: Node, offset: int, data: bytes) -> None:
        self._check_file(node)
        if data:
            before = node.content.ljust(offset, b"\0")
            node.content = before[:offset] + data + before[offset + len(data) :]

    def truncate(self, node: Node, size: int) -> None:
        self._check_file(node)
        node.content = node.content[:size].ljust(size, b"\0")

    def _check_file(self, node: Node) -> None:
        refuse((node.is_directory, errno.EISDIR), (not node.is_file, errno.EINVAL))

    def _find(self, parent: Node, name: bytes) -> Node:
        refuse(
            (not parent.is_directory, errno.ENOTDIR),
            (len(name) > NAME_BYTES_MAX, errno.ENAMETOOLONG),
            (name not in parent.names, errno.ENOENT),
        )
        return parent.names[name]

    def _check_new_name(self, parent: Node, name: bytes) -> None:
        refuse(
            (len(name) > NAME_BYTES_MAX, errno.ENAMETOOLONG),
            (not parent.is_directory, errno.ENOTDIR),
            (name in parent.names, errno.EEXIST),
            (parent.links == 0, errno.ENOENT),
        )

    def _check_move(self, node: Node, parent: Node, name: bytes) -> None:
        refuse((self._other_disk(node, name), errno.EXDEV), (parent.links == 0, errno.ENOENT))
        above: Node | None = parent
        while node.is_directory and above is not self.root:
            refuse((above is node, errno.EINVAL))
            assert above is not None
            above = above.parent

    def _other_disk(self, node: Node, name: bytes) -> bool:
        return stat.S_ISREG(node.mode) and node.is_temporary != FILE_NAMES.is_temporary(name)

    def _add(self, parent: Node, name: bytes, node: Node) -> None:
        parent.names[name] = node
        if node.is_directory:
            node.parent = parent
            parent.links += 1

    def _remove(self, parent: Node, name: bytes) -> None:
        node = parent.names.pop(name)
        parent.links -= node.is_directory
