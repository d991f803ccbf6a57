"""The marks in the names of volumes. They are stored, and no other module reads or writes them.

NAME              the volume of a cluster or snapshot
NAME@ID           the volume of a member of a multi-writer cluster
NAME+ or NAME+T   a fork that is being created, and that will take over the name
NAME+upgrade-E    a temporary fork for a major upgrade, after the epoch E; its result is NAME+upgrade-E-result
NAME (restoring)  a volume that a restore is preparing; NAME+ (restoring) becomes a clone
NAME~T            the volume that NAME used until it was backtracked at Unix time T
~ID               a deleted volume
"""

import re
from typing import Final

USER_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
"""A valid name of a cluster or snapshot. No name with a mark matches."""

_RESTORING: Final = " (restoring)"
_UPGRADE: Final = "+upgrade-"


def of_member(cluster: str, instance: str) -> str:
    return f"{cluster}@{instance}"


def without_member(name: str) -> str:
    """Return the cluster of a member's volume, and any other name unchanged."""
    return name.partition("@")[0]


def as_user_name(name: str) -> str:
    """Return the name of a volume in use, in a form that can be part of a snapshot's name."""
    return name.replace("@", "-")


def creating(name: str, suffix: str = "") -> str:
    return f"{name}+{suffix}"


def is_creating(name: str) -> bool:
    return "+" in name


def upgrading(name: str, epoch: int, *, is_result: bool = False) -> str:
    return f"{name}{_UPGRADE}{epoch}{'-result' if is_result else ''}"


def upgraded_cluster(name: str) -> str:
    """Return the cluster of an upgrade's temporary fork; empty for any other volume."""
    cluster, mark, _ = name.partition(_UPGRADE)
    return cluster if mark else ""


def restoring(name: str) -> str:
    return name + _RESTORING


def restoring_any(name: str) -> tuple[str, str]:
    """Return the volumes in which a restore, and a clone from a backup, prepare this cluster."""
    return restoring(name), restoring(creating(name))


def is_restoring(name: str) -> bool:
    return name.endswith(_RESTORING)


def retired(name: str, until_s: float) -> str:
    return f"{name}~{until_s:.0f}"


def is_retired(name: str) -> bool:
    return "~" in name and not is_deleted(name)


def deleted(id: int) -> str:
    return f"~{id}"


def is_deleted(name: str) -> bool:
    return name.startswith("~")
