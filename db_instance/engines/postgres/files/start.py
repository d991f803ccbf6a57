"""Decides from the output of `pg_controldata` how to start PostgreSQL on a volume. Pure.

After a crash, the server starts as a standby, replays its WAL and is promoted at once. Plain crash recovery would
finish with a checkpoint, for which clients wait. A standby can also recover while an older writer may still answer
its clients.
"""

from collections.abc import Mapping
from enum import Enum, StrEnum, auto
from typing import Final

_SIZES: Final = {
    "max_connections": "max_connections setting",
    "max_locks_per_transaction": "max_locks_per_xact setting",
    "max_prepared_transactions": "max_prepared_xacts setting",
    "max_wal_senders": "max_wal_senders setting",
    "max_worker_processes": "max_worker_processes setting",
}


class ClusterState(StrEnum):
    """The values of "Database cluster state" on which a decision depends."""

    SHUT_DOWN = "shut down"
    SHUT_DOWN_IN_RECOVERY = "shut down in recovery"
    IN_ARCHIVE_RECOVERY = "in archive recovery"


class StartPlan(Enum):
    """How a writer starts: without recovery, as a standby that is promoted, or with plain crash recovery."""

    CLEAN = auto()
    """The last server shut down cleanly, so none of its processes can still answer clients."""
    STANDBY = auto()
    PLAIN = auto()
    """Used after a crash if a standby would refuse to start, or would fail."""


def read_control_data(text: str) -> dict[str, str]:
    pairs = (line.partition(":") for line in text.splitlines())
    return {name.strip(): value.strip() for name, _, value in pairs}


def is_in_state(control: Mapping[str, str], *states: ClusterState) -> bool:
    return control["Database cluster state"] in states


def how_to_start(control: Mapping[str, str]) -> StartPlan:
    if is_in_state(control, ClusterState.SHUT_DOWN):
        return StartPlan.CLEAN
    if was_standby(control) and control["wal_level setting"] != "minimal":  # a promotion may have set that
        return StartPlan.STANDBY
    if control["wal_level setting"] != "replica":
        # A standby refuses minimal WAL. With logical replication slots, it does not start while hot_standby is off.
        return StartPlan.PLAIN
    if not serves_readers(control):
        # The server crashed again before the first checkpoint after a promotion: a standby would PANIC.
        return StartPlan.PLAIN
    return StartPlan.STANDBY


def was_standby(control: Mapping[str, str]) -> bool:
    """Return True if the last server replicated another region, or exited before its promotion."""
    return is_in_state(control, ClusterState.IN_ARCHIVE_RECOVERY, ClusterState.SHUT_DOWN_IN_RECOVERY)


def serves_readers(control: Mapping[str, str]) -> bool:
    """Return True if a reader can start on this state. Between the writer's promotion and its next checkpoint, it
    would PANIC."""
    end = control["Minimum recovery ending location"]
    return was_standby(control) or not any(int(half, 16) for half in end.split("/"))


def can_be_standby(control: Mapping[str, str]) -> bool:
    """Return True if the server can start as a standby once its replication slots are deleted."""
    return how_to_start(control) is not StartPlan.PLAIN and control["wal_level setting"] != "minimal"


def sizes_of_writer(control: Mapping[str, str]) -> dict[str, int]:
    """Return the settings that must be at least as large on a reader. Otherwise PostgreSQL pauses its replay
    permanently."""
    return {setting: int(control[line]) for setting, line in _SIZES.items()}


def like_writer(control: Mapping[str, str], chosen: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that a standby takes from its writer. ALTER SYSTEM may have set values that the writer
    does not use yet."""
    sizes = {
        setting: str(size)
        for setting, size in sizes_of_writer(control).items()
        if not (own := chosen.get(setting, "")).isdecimal() or int(own) < size
    }
    return {**sizes, "wal_level": control["wal_level setting"]}


def newest_timeline(control: Mapping[str, str]) -> int:
    """Return the newest timeline on which PostgreSQL has written WAL."""
    return max(
        int(control["Latest checkpoint's TimeLineID"]), int(control["Min recovery ending loc's timeline"])
    )
