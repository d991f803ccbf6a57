"""The key of an encrypted archive. It derives from the cluster's key, which the archive holds wrapped by the master key.

So the master key alone opens the archive, and a new master key replaces one object.
"""

from runtime.master_key import WrappedKey
from runtime.object_store import Objects
from runtime.sealed import Key
from runtime.sealed_objects import KEY_OBJECT
from volume.errors import ObjectMissing
from volume.typed_json import as_json


def archive_key(cluster_key: Key) -> Key:
    """A cluster that restores from the archive gets only this key."""
    return cluster_key.derive(b"archive")


async def stored_key(objects: Objects) -> WrappedKey | None:
    """None if the archive is not encrypted. Raises InvalidRequest if the key is damaged."""
    try:
        return WrappedKey.decode(await objects.get(KEY_OBJECT), f"{objects.url}/{KEY_OBJECT}")
    except ObjectMissing:
        return None


async def store_key(objects: Objects, key: WrappedKey) -> None:
    await objects.put(KEY_OBJECT, as_json(key), replace=True)
