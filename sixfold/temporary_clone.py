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
from typing import Final

from launcher.data_directory import DataDirectory
from proto.clusters_pb2 import ChangeClusterRequest, MakeClusterRequest
from proto.control_pb2 import DeleteClusterRequest, Moment
from sixfold.catch_up import catch_up
from sixfold.clones import make_cluster
from sixfold.control_client import ControlClient, ControlTarget
from sixfold.display.output import console
from sixfold.local.readiness import wait_until_ready
from sixfold.options import connect, control_address
from sixfold.parsing.times import format_time_us, parse_time_us
from volume.errors import VolumeError

TTL_S: Final = 3600
_RENEW_S: Final = 600.0
"""Each renewal is an event and an entry in the audit log, so renewals are rare."""

_CLEANER: Final = 'trap "" HUP INT TERM; read -r line || exec "$@"'
"""A shell script that runs its arguments if its input closes without a line."""


@contextmanager
def _deleted_at_exit(client: ControlClient, name: str, dir: Path, control: str | None) -> Iterator[None]:
    """Delete the named clone when the block exits. The block must create it with the time to live TTL_S."""
    where = ["--control", control] if control else ["--dir", str(dir)]
    cleaner = subprocess.Popen(
        ["/bin/sh", "-c", _CLEANER, "sh", sys.executable, "-P", "-m", "sixfold", "delete", *where, name],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    done = threading.Event()
    threading.Thread(target=_renew, args=(control_address(dir, control), name, done), daemon=True).start()
    try:
        yield
    finally:
        done.set()
        with suppress(VolumeError):  # it was not created, or its time to live will expire
            client.change(DeleteClusterRequest(name=name))
        cleaner.communicate(b"\n")


def _renew(control: ControlTarget, name: str, done: threading.Event) -> None:
    while not done.wait(_RENEW_S):
        with suppress(VolumeError), ControlClient(control) as client:
            client.change(ChangeClusterRequest(name=name, ttl_s=TTL_S))


@contextmanager
def clone_at(source: str, at: str, dir: Path, control: str | None) -> Iterator[str]:
    """Create a temporary clone of the cluster as of `at`, yield its name, and delete it afterwards."""
    name = f"{source}-at-{secrets.token_hex(6)}"
    with connect(dir, control) as client, _deleted_at_exit(client, name, dir, control):
        catch_up(client, source, at)
        request = MakeClusterRequest(
            name=name, source=source, at=Moment(time_us=parse_time_us(at)), ttl_s=TTL_S
        )
        created = make_cluster(client, request)
        with redirect_stdout(sys.stderr):
            wait_until_ready(DataDirectory(dir), created.instance, client, name)
            if console.is_terminal:
                console.out(f"Reading {source} as of {format_time_us(created.landed.time_us)}.")
        yield name
