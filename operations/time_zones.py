"""Looks up time zones by name, and converts wall-clock times to instants."""

import re
import time
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

_OFFSET: Final = re.compile(r"(?:UTC|GMT)?([+-])(\d\d?)(?::?([0-5]\d))?")
_ABBREVIATIONS: Final = {
    -8: "PST",
    -7: "PDT MST",
    -6: "MDT CST",
    -5: "CDT EST",
    -4: "EDT",
    0: "UTC GMT Z WET",
    1: "CET WEST BST IST",
    2: "CEST EET IST",
    3: "EEST MSK",
    5.5: "IST",
    8: "CST HKT AWST",
    9: "JST KST",
    10: "AEST",
    11: "AEDT",
    12: "NZST",
    13: "NZDT",
}
"""Zone abbreviations by UTC offset in hours. Some are ambiguous."""


def zones_named(word: str) -> list[tzinfo]:
    """The zones that `+01:00`, `CET` or `Europe/Berlin` can mean; none for other words."""
    name = word.upper()
    if offset := _OFFSET.fullmatch(name):
        ahead = timedelta(hours=int(offset[2]), minutes=int(offset[3] or 0))
        return [timezone(ahead if offset[1] == "+" else -ahead)]
    # This machine's own abbreviations take their local meaning.
    if name in time.tzname and name not in ("UTC", "GMT"):
        return [timezone(-timedelta(seconds=time.timezone if name == time.tzname[0] else time.altzone))]
    if "/" in word:
        try:
            return [ZoneInfo(word)]
        except (ZoneInfoNotFoundError, ValueError, OSError):
            return []
    return [
        timezone(timedelta(hours=hours)) for hours, names in _ABBREVIATIONS.items() if name in names.split()
    ]


def instants_of(shown: datetime, zone: tzinfo | None) -> set[datetime]:
    """Return the instants of a wall-clock time: two when daylight saving time ends, none when it begins.

    A `zone` of None is the local zone.
    """
    found = set()
    for fold in (0, 1):
        time_s = shown.replace(tzinfo=zone, fold=fold).timestamp()
        moment = datetime.fromtimestamp(time_s, UTC).astimezone(zone)
        if moment.replace(tzinfo=None) == shown.replace(tzinfo=None):
            found.add(moment.replace(tzinfo=timezone(moment.utcoffset() or timedelta())))
    return found
