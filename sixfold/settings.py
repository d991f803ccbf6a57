"""The settings of `sixfold up`: checks them, and writes them to cluster.json."""

import errno
import socket
import subprocess
import sys
from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace

from db_instance.engines import programs
from launcher.local_cluster import ClusterFolder, ClusterSpec
from launcher.plan import Wanted
from runtime.addresses import host_and_port
from runtime.installation import module_name
from sixfold.errors import CommandFailed
from sixfold.layout import BASE_PORT, cluster_spec, listeners, moved, with_readers
from sixfold.stop import running
from volume.limits import SEGMENT_SIZE_BYTES


@dataclass(frozen=True, slots=True)
class Settings:
    """The options of `sixfold up`. None keeps what the cluster has, or takes the default for a new one."""

    segment_size: int | None = None
    base_port: int | None = None
    postgres: str | None = None
    """The folder of PostgreSQL's binaries."""
    postgres_settings: tuple[str, ...] = ()
    """Each is NAME=VALUE. The cluster keeps a setting until NAME= removes it."""
    readers: int = 0
    """The cluster gets at least this many."""
    locale: str | None = None
    local_cache_mib: int | None = None


def fetch_postgres() -> None:
    """Fetch PostgreSQL's programs unless they are there. The progress goes to stderr. Raises CommandFailed."""
    if programs.POSTGRES.is_in(programs.POSTGRES.installed):
        return
    if subprocess.run([sys.executable, "-P", programs.__file__, programs.POSTGRES.installed]).returncode != 0:
        raise CommandFailed(
            "PostgreSQL is missing: try again, choose another place for it with XDG_DATA_HOME,"
            " or use your own with `sixfold up --postgres BINDIR`"
        )


def check_postgres(folder: ClusterFolder, settings: Settings) -> None:
    """Raise CommandFailed if PostgreSQL would not start with these settings. The cluster remembers only valid ones.

    Fetches PostgreSQL first if the cluster needs it.
    """
    remembered = folder.load().postgres if folder.exists() else ""
    binaries = remembered if settings.postgres is None else settings.postgres
    if not binaries:
        fetch_postgres()
    if settings.postgres is None and not settings.postgres_settings:
        return
    command = [sys.executable, "-P", "-m", module_name("db_instance.engines.postgres.binaries"), binaries]
    values = [setting for setting in settings.postgres_settings if setting.partition("=")[2]]
    check = subprocess.run([*command, *values], stderr=subprocess.PIPE, text=True)
    if check.returncode != 0:
        raise CommandFailed(check.stderr.strip())


def prepare(folder: ClusterFolder, settings: Settings) -> ClusterSpec:
    """Write cluster.json: a new one, or the old one with all processes wanted again."""
    if not folder.exists():
        folder.make()
        spec = cluster_spec(settings.base_port or BASE_PORT, settings.segment_size or SEGMENT_SIZE_BYTES)
        folder.save(replace(spec, locale=settings.locale or ""))
    found = folder.load()
    if settings.locale not in (None, found.locale):
        raise CommandFailed(
            "--locale is for new clusters. Here, make another database:"
            " CREATE DATABASE name TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'sv-SE'"
        )
    if settings.segment_size not in (None, found.segment_size):
        raise CommandFailed(
            f"the segment size of a volume never changes: here it is {found.segment_size} bytes"
        )
    if settings.base_port not in (None, found.base_port) and (alive := running(folder, found)):
        raise CommandFailed(
            f"{', '.join(alive)} still {'runs' if len(alive) == 1 else 'run'}, on the ports from {found.base_port} on:"
            " `sixfold down` first, then choose others"
        )
    return folder.change(lambda before: _renewed(before, settings))


def changes(spec: ClusterSpec, settings: Settings) -> bool:
    return _renewed(spec, settings) != _renewed(spec, Settings())


def _renewed(before: ClusterSpec, settings: Settings) -> ClusterSpec:
    """The same processes, all of them wanted, with the new settings."""
    here = with_readers(moved(before, settings.base_port or before.base_port), settings.readers)
    return replace(
        here,
        processes=tuple(replace(process, wanted=Wanted.RUNNING) for process in here.processes),
        postgres=before.postgres if settings.postgres is None else settings.postgres,
        local_cache_mib=before.local_cache_mib
        if settings.local_cache_mib is None
        else settings.local_cache_mib,
        settings=_merged(before.settings, settings.postgres_settings),
    )


def _merged(before: Iterable[str], changed: Iterable[str]) -> tuple[str, ...]:
    """PostgreSQL's settings. The later value of a name counts, and NAME= removes it."""
    values = {setting.partition("=")[0].strip().lower(): setting for setting in (*before, *changed)}
    return tuple(setting for setting in values.values() if setting.partition("=")[2])


def check_ports(spec: ClusterSpec, alive: Collection[str]) -> None:
    """Raise CommandFailed if another program uses an address that a process needs."""
    for address, id, what in listeners(spec):
        if id not in alive and is_taken(address):
            raise CommandFailed(
                f"{address} ({what} of {id}) is in use by another program; choose other ports with --base-port"
            )


def is_taken(address: str) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(host_and_port(address))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return True
            raise CommandFailed(f"listen on {address}: {error.strerror}") from error
    return False
