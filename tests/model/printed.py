"""Finds the commands and the times in what Sixfold prints, as a user would copy them."""

import re
import shlex
from datetime import UTC, datetime
from typing import Final, NamedTuple

_WAY_BACK: Final = re.compile(r"\bsixfold (backtrack [^`\n]+)")
_TIME: Final = re.compile(r"\d{4}-\d\d-\d\d[ T]\d\d:\d\d:\d\d(?:\.\d+)?(?: UTC|Z|[+-]\d\d:\d\d)?")
_ONLY_IN_BACKUP: Final = re.compile(r"clone NEW|RestoreDBClusterToPointInTime")


class NamedTime(NamedTuple):
    """A time that a refusal offers instead."""

    text: str
    time_s: float
    needs_backup: bool = False
    """The refusal offers it only for a clone, which can come from the backup."""


def named_time(time_s: float) -> NamedTime:
    found = datetime.fromtimestamp(time_s, UTC)
    return NamedTime(found.isoformat(), found.timestamp())


def way_back_in(printed: str) -> list[str]:
    """The arguments of the last `sixfold backtrack` in a command's output; empty without one."""
    found = _WAY_BACK.findall(printed)
    return shlex.split(found[-1].rstrip(". ")) if found else []


def times_in(message: str) -> list[NamedTime]:
    return [
        NamedTime(
            each[0],
            datetime.fromisoformat(each[0].replace(" UTC", "Z")).timestamp(),
            bool(_ONLY_IN_BACKUP.search(message, 0, each.start())),
        )
        for each in _TIME.finditer(message)
    ]
