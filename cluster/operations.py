"""The kinds, states and steps of stored operations, and the times that keep two workers apart. Pure."""

import json
import zlib
from enum import StrEnum
from typing import Any, Final

HEARTBEAT_S: Final = 1.0
LEASE_S: Final = 60.0
"""A worker exits once no leader has answered it for this long."""
TAKEOVER_S: Final = LEASE_S + 15.0
"""A leader replaces a worker that has been silent for this long."""
COMMAND_SILENCE_S_MAX: Final = 600.0
"""The same for a command on another machine. Nothing replaces it, so its operation fails."""
ATTEMPTS_MAX: Final = 10


class Kind(StrEnum):
    """What an operation does."""

    IMPORT = "import"
    CUT_OVER = "cut-over"
    ABANDON = "abandon"
    DELETE = "delete"
    """Deletes a cluster that follows a source."""
    CLONE = "clone"
    RESET = "reset"
    JOIN_REGION = "join-region"
    WHEN = "when"
    DIFF = "diff"
    UNDO = "undo"
    TEMPORARY_CLONE = "temporary-clone"
    """Its cluster exists only as long as the operation runs."""


OF_CLONES: Final = (Kind.CLONE, Kind.RESET, Kind.TEMPORARY_CLONE)
"""The role `operator` may run these in its own command."""
OF_CONSOLE: Final = (Kind.WHEN, Kind.DIFF, Kind.UNDO)
"""They run beside other operations, and have one worker. Their results contain data, so those are never stored."""


class OperationState(StrEnum):
    """Whether an operation runs, or how it has ended."""

    RUNNING = "running"
    CANCELLING = "cancelling"
    DONE = "done"
    FAILED = "failed"
    CANCELLED = "cancelled"
    DECLINED = "declined"
    """The worker has changed nothing, because only the user's machine can do this work."""


UNFINISHED: Final = (OperationState.RUNNING, OperationState.CANCELLING)


class OperationStep(StrEnum):
    """How far an operation has come. Every kind begins with CHECKING."""

    CHECKING = "checking"
    CREATING = "creating"
    COPYING = "copying"
    FINISHING = "finishing"
    COMPARING = "comparing"
    RELEASING = "releasing"
    STAGING = "staging"
    PREPARING = "preparing"
    SWITCHING = "switching"
    STARTING = "starting"
    """The control plane sets this in the transaction that creates or resets the clone."""
    RESTORING = "restoring"
    REPLICATING = "replicating"


class Channel(StrEnum):
    """The kind of a line that an operation reports."""

    RESULT = "result"
    NOTICE = "notice"
    REMARK = "remark"
    SCRIPT = "script"
    """The output of a user's script. It may quote unmasked data, so it is never stored."""


UNCHANGED_DATABASES: Final = "unchanged_databases"
"""In the result of a prepared clone or a reset: the databases with tables, of which the script has changed none."""


def unchanged_text(clone: str, databases: list[str]) -> str:
    shown = (each if each.isprintable() else repr(each) for each in databases[:20])
    names = ", ".join(shown) + (f" and {len(databases) - 20} more" if databases[20:] else "")
    return (
        f"The script never entered the database{'s' * (len(databases) > 1)} {names}, or changed no table there,"
        f" so {clone} has that data as it is in the source"
    )


def pack(saved: dict[str, Any]) -> bytes:
    """Encode what an operation has saved. An inventory repeats its advice, so it is compressed."""
    return zlib.compress(json.dumps(saved).encode())


def unpack(saved: bytes) -> dict[str, Any]:
    return dict(json.loads(zlib.decompress(saved))) if saved else {}
