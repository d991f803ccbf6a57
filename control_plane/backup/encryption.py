"""Encrypts the backups of encrypted clusters, and keeps the wrapped key in each of them current."""

from contextlib import suppress
from functools import partial
from typing import Final

from backup.encryption import archive_key, store_key, stored_key
from backup.store import BackupStore
from control_plane.backup.uploader import Uploader
from runtime.encryption.encrypted_objects import EncryptedObjectStore
from runtime.encryption.master_key import DataKey, WrappedKey
from runtime.loops import run_loop
from runtime.objects.access import ARCHIVE_KEY, ObjectStoreAccess
from runtime.objects.store import ObjectStore
from volume.errors import ArchiveDamaged, InvalidRequest

_POLL_S: Final = 2.0


class BackupEncryption:
    """The encryption of a deployment's backups."""

    def __init__(self, key: DataKey, master_ids: dict[str, str]) -> None:
        """`master_ids` receives, by URL, the id of the master key that opens each backup."""
        self._key = key
        self._master_ids = master_ids

    def archive(self, objects: ObjectStore) -> BackupStore:
        return BackupStore(EncryptedObjectStore(objects, archive_key(self._key)))

    def with_key(self, access: ObjectStoreAccess) -> ObjectStoreAccess:
        return ObjectStoreAccess(
            access.url, {**access.keys, ARCHIVE_KEY: archive_key(self._key).secret.hex()}
        )

    @property
    def key_id(self) -> str:
        return self._key.id

    async def claim(self, objects: ObjectStore, identity: str, cluster: str) -> None:
        """Like `BackupStore.claim`. The key is stored only once the location is ours."""
        try:
            await self.archive(objects).claim(identity, cluster)
        except ArchiveDamaged as error:
            found = await stored_key(objects)
            if found is not None and found.key_id == self._key.id:
                raise
            raise InvalidRequest(
                f"{objects.url} contains the backup of another cluster: choose an empty location"
            ) from error
        await self._renew(objects, self._key.wrapped())

    async def keep_current(self, objects: ObjectStore, uploader: Uploader) -> None:
        """Keep the backup's wrapped key current, until cancelled.

        The object store is accessed only at the start, and after a rotation of the master key.
        """
        renewed = None

        async def renew_if_rotated() -> None:
            nonlocal renewed
            if (own := self._key.wrapped()) != renewed:
                # This checks that the backup still exists, has our key, and was not taken over.
                await uploader.change(lambda index: index)
                await self._renew(objects, own)
                renewed = own

        await run_loop(partial(uploader.attempt, "key", renew_if_rotated), _POLL_S)

    async def _renew(self, objects: ObjectStore, own: WrappedKey) -> None:
        """Store our wrapped key, unless another machine has rotated its master key and stored a newer one."""
        found = None
        with suppress(InvalidRequest):  # a corrupt key is replaced
            found = await stored_key(objects)
        if found is None or found.changed_us <= own.changed_us:
            if found != own:
                await store_key(objects, own)
            found = own
        self._master_ids[objects.url] = found.master_id
