"""The key of an encrypted backup.

It is derived from the deployment's data key, which the backup stores wrapped by the master key. So the master
key alone opens the backup, and a rotation of the master key replaces one object.
"""

from runtime.encryption.ciphers import Key
from runtime.encryption.encrypted_objects import KEY_OBJECT
from runtime.encryption.master_key import WrappedKey
from runtime.objects.store import ObjectStore
from volume.errors import ObjectMissing
from volume.typed_json import as_json


def archive_key(cluster_key: Key) -> Key:
    """Derive the backup's key. A deployment that restores from the backup gets only this key."""
    return cluster_key.derive(b"archive")


async def stored_key(objects: ObjectStore) -> WrappedKey | None:
    """Return the wrapped key, or None if the backup is not encrypted.

    Raises InvalidRequest if it is corrupt.
    """
    try:
        return WrappedKey.decode(await objects.get(KEY_OBJECT), f"{objects.url}/{KEY_OBJECT}")
    except ObjectMissing:
        return None


async def store_key(objects: ObjectStore, key: WrappedKey) -> None:
    await objects.put(KEY_OBJECT, as_json(key), replace=True)
