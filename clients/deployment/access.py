"""Finds a deployment's control plane, and the credentials with which to call it."""

import os
import re
from pathlib import Path
from typing import NamedTuple

from clients.deployment.control_client import ControlClient, ControlTarget
from cluster.deployment_spec import DeploymentSpec, Stage
from cluster.errors import CommandFailed
from cluster.routing.ports import BASE_PORT, CONTROL_PORT
from runtime import pids
from runtime.conflict_files import ConflictFiles
from runtime.data_directory import DataDirectory
from runtime.network.addresses import PORT_MAX, address_at


def token_in_environment() -> str:
    """SIXFOLD_TOKEN, without the BOM and the CR that `$(cat FILE)` may add."""
    token = os.environ.get("SIXFOLD_TOKEN", "").removeprefix("\ufeff").strip()
    if not (token.isascii() and token.isprintable()):
        raise CommandFailed(
            "SIXFOLD_TOKEN must be one line of ASCII: if it comes from a file, save that as UTF-8"
        )
    return token


def control_address(dir: Path, control: str | None = None) -> ControlTarget:
    """Return the control plane of --control, with the environment's token or certificate; else the data
    directory's.
    """
    if control:
        tls, unreachable = os.environ.get("SIXFOLD_TLS"), f"the control plane is not responding at {control}"
        addresses = ",".join(_with_port(each) for each in control.split(","))
        return ControlTarget(addresses, Path(tls) if tls else None, token_in_environment(), unreachable)
    data_dir = DataDirectory(dir)
    spec = data_dir.load()
    if spec.machine is None:
        is_ours = pids.search(data_dir, spec.control.id) is not None
        return ControlTarget(
            spec.control.address,
            deployment=data_dir.deployment_id(),
            must_confirm=not is_ours,
            folders=(data_dir.path, data_dir.data_dir(spec.control.id)),
        )
    check_has_not_left(spec)
    check_no_conflict(data_dir)
    known = data_dir.control_planes_file.read_text().strip().replace(",", ", ")
    unreachable = f"no control plane is responding at {known} (start one with `sixfold up` on those machines)"
    return ControlTarget(str(data_dir.control_planes_file), data_dir.tls_dir, unreachable=unreachable)


def connect(dir: Path, control: str | None = None) -> ControlClient:
    """Return a client of the control plane that `control_address` names."""
    return ControlClient(control_address(dir, control))


def check_has_not_left(spec: DeploymentSpec) -> None:
    if spec.machine and spec.machine.stage is Stage.LEFT:
        raise CommandFailed(
            f"{spec.machine.name} was removed from its deployment: delete this data directory, or choose"
            " another --dir"
        )


def check_no_conflict(data_dir: DataDirectory) -> None:
    files = ConflictFiles(data_dir)
    if claimant := files.claimant():
        raise CommandFailed(
            f"the new deployment in {data_dir.path} has stopped, because {claimant} says that this address belongs to a"
            " machine of its own deployment. If this machine has lost its data directory, clients would have found"
            " an empty database here. To replace the lost machine, run `sixfold status` on another machine, and follow"
            f" its advice. To keep the new deployment instead, delete {files.conflict}, and run `sixfold up`"
        )


def _with_port(text: str) -> str:
    written = split_address(text)
    return address_at(written.host, written.port or BASE_PORT + CONTROL_PORT)


class TypedAddress(NamedTuple):
    """An address as the user typed it: a host and an optional port."""

    host: str
    """A name or an IP address."""
    port: int | None

    def __str__(self) -> str:
        return self.host if self.port is None else address_at(self.host, self.port)


def split_address(text: str) -> TypedAddress:
    """Parse HOST, HOST:PORT, an IPv6 address with or without brackets, or a URL. Raises CommandFailed."""
    bare = re.sub(r"^[a-z]+://([^@/]*@)?([^/]*).*", r"\2", text.strip().lower())
    found = re.fullmatch(
        r"(?:\[([\da-f:.]+)\]|([\w.-]+))(?::(\d{1,5}))?|([\da-f.]*:[\da-f.]*:[\da-f:.]*)", bare
    )
    if found is None or (found[3] and not 0 < int(found[3]) <= PORT_MAX):
        raise CommandFailed(
            f"invalid address {text!r}: use a form such as 10.0.0.1, db1.example.com or 10.0.0.1:5440"
        )
    return TypedAddress(found[1] or found[2] or found[4], int(found[3]) if found[3] else None)
