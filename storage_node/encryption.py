"""Gives a storage node its disk, encrypted or plain, after checking that the folder fits the key."""

from collections.abc import Iterator

from runtime.disk import Disk
from runtime.encryption.ciphers import Key
from runtime.encryption.encrypted_disk import EncryptedDisk, check_key
from storage_node.manifest import MANIFEST


def disk_for(bare: Disk, key: Key | None) -> Disk:
    """Raises InvalidRequest before anything is changed: with a wrong key, the node would drop its data as damaged."""
    check_key(bare, _telling_files(bare), key)
    return bare if key is None else EncryptedDisk(bare, key)


def _telling_files(disk: Disk) -> Iterator[str]:
    """Files that are written whole. The manifests tell if the file with the node's name is lost."""
    yield "node"
    yield from (f"segments/{name}/{MANIFEST}" for name in disk.list("segments"))
