"""Recovers the control plane after a majority of its machines is permanently lost."""

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import typer

from clients.deployment.access import connect
from clients.deployment.control_client import ControlClient
from cluster.deployment_spec import AGENT
from cluster.errors import CommandFailed
from launcher.etcd_files import ETCD_ID, EtcdFiles
from proto.machines_pb2 import LeaveRequest
from runtime import pids
from runtime.data_directory import DataDirectory
from sixfold.display.output import console
from volume.errors import VolumeError

ELECTION_S_MAX: Final = 10.0
"""Control planes that have a quorum elect a leader within this time."""

STEP_S_MAX: Final = 60.0
_RETRY_S: Final = 0.2


def take_over_control(dir: Path, lost: list[str], *, yes: bool) -> str:
    """Make this machine the only control plane, remove the lost machines, and return this machine's name."""
    data_dir = DataDirectory(dir)
    machine, etcd = data_dir.load().machine, EtcdFiles(data_dir.path)
    if machine is None or not (etcd.is_authoritative() and etcd.has_data()):
        raise CommandFailed(
            "this machine has no etcd member with a copy of the metadata: run this command on one that has"
        )
    if machine.name in lost:
        raise CommandFailed(f"{machine.name} is this machine: specify the lost machines")
    if pids.search(data_dir, AGENT) is None:
        raise CommandFailed("this machine is stopped: run `sixfold up --detach` first")
    with connect(dir) as client:
        if _succeeds(client.status, ELECTION_S_MAX):
            raise CommandFailed(
                "the control plane still has a leader: use `sixfold machines remove MACHINE --lost` instead"
            )
        if not yes:
            typer.confirm(
                "If the other machines are still running, or start again, the deployment splits in two"
                " (split brain). Continue?",
                abort=True,
            )
        _start_alone(data_dir, etcd, client)
        console.out(f"{machine.name} is now the only control plane.")
        for name in lost:
            _remove(client, name)
    return machine.name


def _start_alone(data_dir: DataDirectory, etcd: EtcdFiles, client: ControlClient) -> None:
    etcd.alone.touch()
    try:
        if alive := pids.search(data_dir, ETCD_ID):
            pids.terminate(alive)  # the machine's agent restarts it
        if not _succeeds(client.status, STEP_S_MAX):
            raise CommandFailed(f"the control plane has no leader yet: see {data_dir.stderr_file(ETCD_ID)}")
    finally:
        etcd.alone.unlink(missing_ok=True)


def _remove(client: ControlClient, name: str) -> None:
    """Remove a lost machine, with retries, because the new leader first waits for the machine's report."""
    request = LeaveRequest(machine=name, lost=True, temporary_nodes=True)
    if not _succeeds(lambda: client.change(request), 2 * ELECTION_S_MAX):
        try:
            client.change(request)
        except VolumeError as error:
            raise CommandFailed(
                f"{error}. Remove each lost machine with `sixfold machines remove NAME --lost`"
            ) from error
    console.out(f"Removed {name}.")


def _succeeds(ask: Callable[[], object], within_s: float) -> bool:
    deadline_s = time.monotonic() + within_s
    while time.monotonic() < deadline_s:
        with suppress(VolumeError):
            ask()
            return True
        time.sleep(_RETRY_S)
    return False
