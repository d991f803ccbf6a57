"""Keeps the other users of a machine away from a port on loopback. The kernel names a connection's user once."""

import os
from pathlib import Path

from runtime.logs import get_logger
from runtime.network.addresses import host_and_port, is_loopback
from runtime.rpc.admission import AdmissionPolicy
from runtime.rpc.callers import Caller

events = get_logger("runtime.admission")


def local_owners(listen: str, *folders: Path) -> frozenset[int] | None:
    """Return the user IDs that administer a process on loopback: root, its own, and the owners of these directories.

    Returns None if other hosts can reach the port, because user IDs prove nothing then.
    """
    if not is_loopback(host_and_port(listen)[0]):
        return None
    return frozenset({0, os.geteuid(), *(each.stat().st_uid for each in folders)})


class OwnersOnly(AdmissionPolicy):
    """The policy of a storage node or an instance: on loopback, a client needs a certificate or an owner's user ID."""

    def __init__(self, listen: str, folder: Path) -> None:
        """`folder` is the process's own directory. Its parent is the deployment's data directory."""
        self._owners = local_owners(listen, folder, folder.parent)
        self._logged: int | None = None

    def refusal(self, who: Caller) -> str:
        if self._owners is None or who.name or who.user_id in self._owners:
            return ""
        if who.user_id not in (None, self._logged):
            self._logged = who.user_id
            events.warning("connection.refused", user_id=who.user_id)
        return "this internal port admits only root and the deployment's owner"
