"""Opens a storage node's disk, encrypted or not, after checking that its directory matches the key."""

from collections.abc import Iterator

from runtime.encryption.ciphers import Key
from runtime.encryption.cluster_key import ClusterKey
from runtime.encryption.encrypted_disk import EncryptedDisk, check_key
from runtime.files.disk import Disk
from storage_node.mixed_disk import MixedDisk
from storage_node.store.manifest import MANIFEST


def disk_for(bare: Disk, key: Key | None, cluster_key: ClusterKey | None = None) -> Disk:
    """Return the disk to use. A wrong key raises InvalidRequest before any change, or the node
    would drop its data as corrupt."""
    if key is None and cluster_key is not None:
        node, *manifests = _key_probe_files(bare)
        check_key(bare, [node], None)
        return MixedDisk(bare, cluster_key, manifests)
    check_key(bare, _key_probe_files(bare), key)
    return bare if key is None else EncryptedDisk(bare, key)


def _key_probe_files(disk: Disk) -> Iterator[str]:
    """Yield files that are written atomically, and so show the key reliably.
    The manifests decide if the file `node` is lost."""
    yield "node"
    yield from (f"segments/{name}/{MANIFEST}" for name in disk.list("segments"))
