"""Keeps the other users of a machine away from both ends of a connection on loopback. The kernel names its user once."""

import os
from pathlib import Path

from runtime.logs import get_logger
from runtime.network.addresses import host_and_port, is_loopback
from runtime.network.socket_owner import owner_of_server
from runtime.rpc.admission import AdmissionPolicy
from runtime.rpc.callers import Caller
from volume.errors import PeerUnavailable, VolumeError, WrongDeployment

events = get_logger("runtime.admission")


def local_owners(listen: str, *folders: Path) -> frozenset[int] | None:
    """Return the user IDs that administer a process on loopback: root, its own, and the owners of these directories.

    Returns None if other hosts can reach the port, because user IDs prove nothing then.
    """
    return owners_of(*folders) if is_loopback(host_and_port(listen)[0]) else None


def owners_of(*folders: Path) -> frozenset[int]:
    return frozenset({0, os.geteuid(), *(each.stat().st_uid for each in folders if os.path.exists(each))})


def distrust(server: Caller, owners: frozenset[int]) -> VolumeError | None:
    """Return why a client must send nothing to this server. Anyone can take the port of a process that is down."""
    if not server.is_local or (user_id := owner_of_server(server.address, server.called)) in owners:
        return None
    if user_id is None:
        return PeerUnavailable("the peer closed the connection")
    return WrongDeployment(
        f"a program of another user (ID {user_id}) listens there, so nothing was sent. Stop that program, or start this"
        " deployment on other ports with `sixfold up --base-port PORT`"
    )


class OwnersOnly(AdmissionPolicy):
    """The policy of a storage node or an instance: on loopback, a client needs a certificate or an owner's user ID."""

    def __init__(self, listen: str, folder: Path) -> None:
        """`folder` is the process's own directory. Its parent is the deployment's data directory."""
        self.owners = local_owners(listen, folder, folder.parent)
        self._logged: int | None = None

    def refusal(self, who: Caller) -> str:
        if self.owners is None or who.name or who.user_id in self.owners:
            return ""
        if who.user_id not in (None, self._logged):
            self._logged = who.user_id
            events.warning("connection.refused", user_id=who.user_id)
        return "this internal port admits only root and the deployment's owner"
