"""A clone that is deleted when the command that needs it exits, however it exits.

After `kill -9`, a separate process deletes the clone. If that process dies too, as in a reboot, or reaches no control plane,
the clone's time to live expires. The command renews that time for as long as it runs.
"""

import secrets
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout, suppress
from pathlib import Path
from typing import Final, NamedTuple

from launcher.data_directory import DataDirectory
from operations.clusters.catch_up import catch_up
from operations.deployment.control_client import ControlClient, ControlTarget
from operations.deployment.readiness import wait_until_ready
from operations.errors import CommandFailed
from operations.times import format_time_us, parse_time_us
from proto.clusters_pb2 import ChangeClusterRequest, MakeClusterRequest
from proto.control_pb2 import DeleteClusterRequest, Moment
from proto.status_pb2 import ClusterStatus
from sixfold.clusters.clones import make_cluster
from sixfold.options import connect, control_address
from volume.errors import InvalidRequest, NotAllowed, VolumeError

TTL_S: Final = 3600
_RENEW_S: Final = 600.0
"""Each renewal is an event and an entry in the audit log, so renewals are rare."""

_SOURCE_LENGTH_MAX: Final = 16
"""How much of the source's name begins the clone's name, whose length is limited."""

_CLEANER: Final = """
trap "" HUP INT TERM
read -r line && exit
for pause in 1 2 4 8 16 0; do [ ! -e "$0" ] || "$@" && exit; sleep $pause; done
"""
"""A shell script that runs its arguments if its input closes without a line. It retries while the directory $0
exists, because the control plane may still be creating the clone.
"""


class TemporaryClone(NamedTuple):
    """A clone whose writer may still be starting."""

    name: str
    instance: str
    time_us: int
    """The restore point."""

    def wait(self, client: ControlClient, dir: Path) -> ClusterStatus:
        """Return the clone's status once its writer serves."""
        with redirect_stdout(sys.stderr):
            return wait_until_ready(DataDirectory(dir), self.instance, client, self.name)


@contextmanager
def temporary_clone(
    client: ControlClient,
    source: str,
    time_us: int,
    dir: Path,
    control: str | None,
    *,
    is_staging: bool = False,
) -> Iterator[TemporaryClone]:
    """Clone a cluster or a snapshot at a point in time (0: now), and delete the clone when the block exits."""
    name = f"{source[:_SOURCE_LENGTH_MAX]}-at-{secrets.token_hex(6)}"
    request = MakeClusterRequest(name=name, source=source, at=Moment(time_us=time_us), ttl_s=TTL_S)
    request.is_staging = is_staging
    done, is_refused = threading.Event(), False
    cleaner = _start_cleaner(name, dir, control)
    try:
        try:
            created = make_cluster(client, request)
        except (CommandFailed, InvalidRequest, NotAllowed):
            is_refused = True
            raise
        threading.Thread(target=_renew, args=(control_address(dir, control), name, done), daemon=True).start()
        yield TemporaryClone(name, created.instance, created.landed.time_us)
    finally:
        done.set()
        assert cleaner.stdin is not None
        with cleaner.stdin, suppress(VolumeError):  # after an error, the cleaner takes over
            if not is_refused:
                client.change(DeleteClusterRequest(name=name))
            cleaner.communicate(b"\n")


def _start_cleaner(name: str, dir: Path, control: str | None) -> subprocess.Popen[bytes]:
    where = ["--control", control] if control else ["--dir", str(dir)]
    delete = [sys.executable, "-P", "-m", "sixfold", "clusters", "delete", "--yes", *where, name]
    return subprocess.Popen(
        ["/bin/sh", "-c", _CLEANER, "/" if control else str(dir), *delete],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )


def _renew(control: ControlTarget, name: str, done: threading.Event) -> None:
    while not done.wait(_RENEW_S):
        with suppress(VolumeError), ControlClient(control) as client:
            client.change(ChangeClusterRequest(name=name, ttl_s=TTL_S))


@contextmanager
def clone_at(source: str, at: str, dir: Path, control: str | None) -> Iterator[str]:
    """Yield the name of a running temporary clone, as of the time that the user typed."""
    with connect(dir, control) as client:
        catch_up(client, source, at)
        with temporary_clone(client, source, parse_time_us(at), dir, control) as clone:
            clone.wait(client, dir)
            if sys.stderr.isatty():
                print(f"Reading {source} as of {format_time_us(clone.time_us)}.", file=sys.stderr)
            yield clone.name
