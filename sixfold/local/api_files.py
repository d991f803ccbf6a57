"""The options of `sixfold up` that the API server's directory stores: the access key, the fallback and --allow-http."""

from contextlib import suppress
from typing import Final, NamedTuple

from cluster.deployment_spec import DeploymentSpec
from cluster.errors import CommandFailed
from runtime.aws.fallback import FALLBACK_FILE, read_fallback
from runtime.aws.signature import (
    ALLOW_HTTP_FILE,
    KEY_FILE,
    STRONG_SECRET_LENGTH,
    AccessKey,
    read_access_key,
    write_access_key,
)
from runtime.data_directory import DataDirectory
from runtime.network.addresses import host_and_port, is_loopback
from runtime.objects.opening import write_privately
from sixfold.local.settings import Settings

_WEAK: Final = (
    "the access key is easy to guess, and other machines could use it to control every cluster. Choose a"
    f" random secret of at least {STRONG_SECRET_LENGTH} characters with --access-key, or add"
    " --allow-weak-access-key"
)


class ApiFiles(NamedTuple):
    """The contents of the files. None leaves a file as it is, and an empty fallback removes its file."""

    access_key: AccessKey | None
    fallback: str | None
    allows_http: bool | None = None

    def save(self, folder: DataDirectory) -> None:
        own = folder.data_dir("api")
        if self.access_key:
            write_access_key(own / KEY_FILE, self.access_key)
        if self.fallback:
            write_privately(own / FALLBACK_FILE, f"{self.fallback}\n".encode())
        elif self.fallback is not None:
            (own / FALLBACK_FILE).unlink(missing_ok=True)
        if self.allows_http:
            write_privately(own / ALLOW_HTTP_FILE, b"")
        elif self.allows_http is not None:
            (own / ALLOW_HTTP_FILE).unlink(missing_ok=True)

    def restore(self, folder: DataDirectory) -> None:
        """Undo a change. A weak key does not replace a strong one, because the deployment may be open by now."""
        now = saved_api_files(folder).access_key
        weakens = self.access_key and self.access_key.is_weak and now and not now.is_weak
        self._replace(access_key=None if weakens else self.access_key).save(folder)


def saved_api_files(folder: DataDirectory) -> ApiFiles:
    key = fallback = None
    with suppress(OSError, ValueError):  # the API server reports a corrupt file
        key = read_access_key(folder.data_dir("api") / KEY_FILE)
    with suppress(OSError, ValueError):
        fallback = read_fallback(folder.data_dir("api") / FALLBACK_FILE)
    return ApiFiles(key, fallback, (folder.data_dir("api") / ALLOW_HTTP_FILE).exists())


def changes_api_files(folder: DataDirectory, settings: Settings) -> bool:
    saved = saved_api_files(folder)
    given = ApiFiles(settings.access_key, settings.aws_fallback, settings.allows_http)
    return any(new not in (None, old) for new, old in zip(given, saved, strict=True))


def check_access_key(folder: DataDirectory, before: DeploymentSpec, settings: Settings) -> None:
    """Raise CommandFailed if the settings newly expose a weak key beyond loopback.

    On several machines, the key also signs IAM tokens for database ports that are open to the network.
    """
    saved = saved_api_files(folder).access_key
    key = settings.access_key or saved
    if key is None or not key.is_weak or settings.allows_weak_key:
        return
    address = next((each.address for each in before.of_role("api")), None)
    was_open = bool(before.machine) or _is_open(address)
    is_open = bool(before.machine or settings.listen) or _is_open(settings.api or address)
    if is_open and not (was_open and key == saved):
        raise CommandFailed(_WEAK)


def _is_open(address: str | None) -> bool:
    return address is not None and not is_loopback(host_and_port(address)[0])
