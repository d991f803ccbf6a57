"""Persists the credentials of object stores across restarts. A service's other stored state contains only the URL."""

import json
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Final

from runtime.encryption.ciphers import AeadCipher, Key
from runtime.encryption.cluster_key import ClusterKey
from runtime.objects.access import ARCHIVE_KEY, ObjectStoreAccess
from runtime.objects.opening import open_objects, write_privately
from runtime.objects.store import ObjectStore
from volume.errors import InvalidRequest, StoreUnavailable

KEYS_FILE: Final = "object-keys.json"
_FORMAT: Final = 1


class Keyring:
    """A service's stored credentials, and its open object stores, by URL."""

    def __init__(
        self,
        folder: Path | None,
        connect: Callable[[ObjectStoreAccess], ObjectStore] = open_objects,
        key: Key | None = None,
        cluster_key: ClusterKey | None = None,
    ) -> None:
        """`folder` is the service's directory, or None to keep credentials in memory only.
        `key` is the data key, if any. `cluster_key` encrypts the file only while it has the key of a backup."""
        self._key = key
        self._cluster_key = cluster_key
        self.connect: Final = connect
        """Opens a store without saving its credentials."""
        self._path = folder / KEYS_FILE if folder else None
        self._keys = self._load()
        self._open: dict[str, ObjectStore] = {}

    def remember(self, access: ObjectStoreAccess) -> None:
        if ARCHIVE_KEY in access.keys and not (
            self._key or (self._cluster_key and self._cluster_key.exists())
        ):
            raise InvalidRequest(
                f"the backup at {access.url} is encrypted, and this deployment is not: restore it into a new --dir"
            )
        if self._keys.get(access.url) != access.keys:
            self._save({**self._keys, access.url: dict(access.keys)})
            self._open.pop(access.url, None)

    def keep_only(self, urls: Collection[str]) -> None:
        if any(url not in urls for url in self._keys):
            self._save({url: keys for url, keys in self._keys.items() if url in urls})
            self._open.clear()

    def access(self, url: str) -> ObjectStoreAccess:
        return ObjectStoreAccess(url, self._keys.get(url, {}))

    def open(self, url: str) -> ObjectStore:
        """Open the store with its saved credentials. Raises InvalidRequest if they are missing."""
        if url not in self._open:
            self._open[url] = self.connect(self.access(url))
        return self._open[url]

    def _cipher(self, *, has_backup_key: bool) -> AeadCipher | None:
        key = self._key or (self._cluster_key.get() if self._cluster_key and has_backup_key else None)
        return AeadCipher(key.derive(b"keyring")) if key else None

    def _load(self) -> dict[str, dict[str, str]]:
        """Read the saved credentials. A corrupt file must not stop the service, so it reads as
        empty, and `open` asks for them."""
        try:
            data = self._path.read_bytes() if self._path else b""
            cipher = self._cipher(has_backup_key=bool(data) and not data.startswith(b'{"format"'))
            stored = json.loads((cipher.open(data) or b"") if cipher else data)
            return dict(stored["keys"]) if stored["format"] == _FORMAT else {}
        except (OSError, ValueError, KeyError, TypeError, InvalidRequest):
            return {}

    def _save(self, keys: dict[str, dict[str, str]]) -> None:
        try:
            if self._path:
                data = json.dumps({"format": _FORMAT, "keys": keys}).encode()
                cipher = self._cipher(has_backup_key=any(ARCHIVE_KEY in each for each in keys.values()))
                write_privately(self._path, cipher.seal(data) if cipher else data)
        except OSError as error:
            raise StoreUnavailable(f"write {self._path}: {error.strerror}") from None
        self._keys = keys
