"""The states that the control plane reports to commands and to the API. Pure.

The values appear in messages and in `--json`, so they must not change. A newer release may send other values, so
compare a received string with a member, and do not convert it.
"""

from enum import StrEnum
from typing import Final

REGION_OK: Final = "ok"
"""The state of a healthy region. Any other state is a sentence that describes its problem."""


class ProcessState(StrEnum):
    """The observed state of a process."""

    STARTING = "starting"
    """It is alive, but has not responded since its start."""
    RUNNING = "running"
    UNRESPONSIVE = "unresponsive"
    """It is alive, but has not responded for a while."""
    PAUSED = "paused"
    """It is frozen by SIGSTOP."""
    STOPPED = "stopped"
    KILLED = "killed"
    """An operator has killed it."""
    CRASHED = "crashed"
    """It has exited, and is about to be restarted."""
    DOWN = "down"
    """It does not respond, and no more is known."""


class MachineState(StrEnum):
    """The state of a machine of the deployment."""

    JOINING = "joining"
    RUNNING = "running"
    SILENT = "silent"
    LEAVING = "leaving"
    LOST = "lost"
    """It was removed, but its copies are not replaced yet."""


class LossCost(StrEnum):
    """What would become unavailable if a machine were lost."""

    NOTHING = "nothing"
    CONTROL = "control"
    COMMITS = "commits"
    DATA = "data"


class RestorePhase(StrEnum):
    """The progress of a restore from a backup."""

    NONE = ""
    PREPARING = "preparing"
    """The storage nodes read the backup's log. The cluster does not exist yet."""
    FETCHING = "fetching"
    """The cluster exists, and still needs the backup."""
    COMPLETE = "complete"
    FAILED = "failed"


class Step(StrEnum):
    """The step that an upgrade has reached. control_plane/state/models/upgrades.py shows their order."""

    PREPARING = "preparing"
    """Each instance downloads the new binaries, and checks that nothing prevents the upgrade."""
    REHEARSING = "rehearsing"
    """A temporary clone is being upgraded."""
    STOPPING = "stopping"
    """The writer shuts its engine down, and fences the volume."""
    UPGRADING = "upgrading"
    """The writer's instance upgrades a temporary fork of the volume."""
    STARTING = "starting"
    """The cluster has switched to the upgraded data, and its writer starts."""
    RESTARTING = "restarting"
    """The instances restart on the new minor release, one at a time."""
    DONE = "done"
    FAILED = "failed"


class CacheState(StrEnum):
    """The states of the local cache. volume_client/local/cache.py shows the transitions."""

    OFF = "off"
    WAITING = "waiting"
    CHECKING = "checking"
    OK = "ok"
    PAUSED = "paused"
    BYPASSED = "bypassed"
