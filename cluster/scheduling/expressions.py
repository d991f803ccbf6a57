"""AWS's schedule expressions, `rate(...)` and `cron(...)`, in UTC. Pure."""

import re
from calendar import monthrange
from datetime import UTC, date, datetime, timedelta
from typing import Final

from volume.errors import InvalidRequest

_UNITS_S: Final = {"hour": 3600, "day": 86_400}
_MONTHS: Final = "JAN FEB MAR APR MAY JUN JUL AUG SEP OCT NOV DEC"
_WEEKDAYS: Final = "SUN MON TUE WED THU FRI SAT"
_DAYS_AHEAD_MAX: Final = 40 * 366
"""The longest gap between two leap days on the same weekday. So an expression that has one time has a next one."""


def next_time_s(expression: str, after_s: float, *, from_midnight: bool = False) -> float:
    """Return the first time after `after_s` that the expression names. Raises InvalidRequest.

    A rate counts from `after_s`, or `from_midnight`, as the rotation windows of Secrets Manager do.
    """
    if rate := re.fullmatch(r"rate\(([1-9][0-9]{0,3}) (hour|day)s?\)", expression):
        interval_s = int(rate[1]) * _UNITS_S[rate[2]]
        if from_midnight:
            after_s -= after_s % (interval_s if interval_s % _UNITS_S["day"] else _UNITS_S["day"])
        return after_s + interval_s
    try:
        if cron := re.fullmatch(r"cron\((.*) \*\)", expression):
            return _next_of_cron(cron[1].upper().split(), after_s)
    except ValueError:
        pass  # reported below
    raise InvalidRequest(
        f"invalid schedule {expression[:80]!r}: write rate(7 days), rate(4 hours), or"
        " cron(MINUTES HOURS DAY MONTH WEEKDAY *), as in cron(0 3 ? * SUN *)"
    )


def _next_of_cron(fields: list[str], after_s: float) -> float:
    minute, hour, day_of_month, month, weekday = fields
    times = sorted((h, m) for h in _numbers(hour, 0, 23) for m in _numbers(minute, 0, 59))
    months, today = _numbers(_numbered(month, _MONTHS), 1, 12), datetime.fromtimestamp(after_s, UTC).date()
    weekday = _numbered(weekday, _WEEKDAYS)
    for day in (today + timedelta(days) for days in range(_DAYS_AHEAD_MAX)):
        if day.month in months and all((_is_day(day_of_month, day), _is_weekday(weekday, day))):
            for each in times:
                if (
                    time_s := datetime(day.year, day.month, day.day, *each, tzinfo=UTC).timestamp()
                ) > after_s:
                    return time_s
    raise ValueError("no such day")


def _is_day(field: str, day: date) -> bool:
    return (
        day.day == monthrange(day.year, day.month)[1] if field == "L" else day.day in _numbers(field, 1, 31)
    )


def _is_weekday(field: str, day: date) -> bool:
    """Sunday is 1. `1#2` is the month's second Sunday, `1L` its last, and `L` alone is Saturday."""
    number = day.isoweekday() % 7 + 1
    if nth := re.fullmatch(r"([1-7])#([1-5])", field):
        return (number, (day.day + 6) // 7) == (int(nth[1]), int(nth[2]))
    if last := re.fullmatch(r"([1-7])L", field):
        return number == int(last[1]) and (day + timedelta(7)).month != day.month
    return number in _numbers("7" if field == "L" else field, 1, 7)


def _numbered(field: str, names: str) -> str:
    for number, name in enumerate(names.split(), 1):
        field = field.replace(name, str(number))
    return field


def _numbers(field: str, least: int, most: int) -> set[int]:
    """Expand a list of values, ranges and steps, such as `1,5-7,10/4` or `/8`. Raises ValueError."""
    found: set[int] = set()
    for part in field.split(","):
        span, _, step = part.partition("/")
        is_all = span in ("*", "?") or (step and not span)
        first, _, last = (f"{least}-{most}" if is_all else span).partition("-")
        start, end, stride = int(first), int(last or (most if step else first)), int(step or 1)
        if not least <= start <= end <= most or stride < 1:
            raise ValueError("out of range")
        found.update(range(start, end + 1, stride))
    return found
