"""Parses times and durations: `10:05`, `yesterday 14:00`, `5 minutes ago`, ISO 8601, the output of `date`.

A time decides which data a backtrack discards, so nothing is guessed: every word must be recognized, and
ambiguous input is rejected.
"""

import re
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from typing import Final

from cluster.errors import CommandFailed
from operations.time_zones import instants_of, zones_named

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_EPOCH_NUMBER: Final = re.compile(r"@-?\d+(\.\d+)?|\d{9,10}(\.\d+)?|\d{13}|\d{16}|\d{19}")
_DURATION: Final = re.compile(r"(?:(\d*\.?\d+)\s*|an?\s+)([a-z]+)[\s,]*(?:and\s+)?")
_CLOCK: Final = re.compile(
    r"(?:^|\s|(?<=\d)T)(?:at\s+)?(\d\d?)(?=:|\s*[ap]m\b)(?::(\d\d(?::\d\d(?:[.,]\d+)?)?))?(?!\d)\s*([ap]m\b)?",
    re.I,
)
_DAY_S: Final = 24 * 3600
_SECONDS: Final = {
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3600),
    **dict.fromkeys(("d", "day", "days"), _DAY_S),
    **dict.fromkeys(("w", "week", "weeks"), 7 * _DAY_S),
    **dict.fromkeys(("month", "months"), 30 * _DAY_S),
    **dict.fromkeys(("y", "year", "years"), 365 * _DAY_S),
}
_WEEKDAYS: Final = {
    word: number
    for number, name in enumerate(
        ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
    )
    for word in (name, name[:3])
}
_DATES: Final = (
    "%Y-%m-%d",
    "%Y/%m/%d",
    "%d.%m.%Y",
    "%d/%m/%Y",
    "%m/%d/%Y",
    "%d-%m-%Y",
    "%m-%d-%Y",
    "%d %b %Y",
    "%d %B %Y",
    "%b %d %Y",
    "%B %d %Y",
    "%d-%b-%Y",
)


def parse_time(text: str, now: datetime) -> datetime:
    """Parse a point in time; without a zone, it is local time. Raises CommandFailed, also for a
    future time.
    """
    out_of_range = CommandFailed(
        f"{text!r} is out of range: `sixfold clusters show` shows the earliest restorable time"
    )
    try:
        found = sorted(_meanings(" ".join(text.split()), now))
    except OverflowError:
        raise out_of_range from None
    except ValueError:
        raise CommandFailed(
            f"{text!r} is not a time such as '10:05', 'yesterday 14:00', '5 minutes ago' or '2026-12-17 10:05 UTC'"
        ) from None
    if not found:
        raise CommandFailed(
            f"{text!r} does not exist, because daylight saving time began: add a UTC offset such as +01:00"
        )
    if len(found) > 1:
        choices = " or ".join(f"'{each}'" for each in found)
        raise CommandFailed(f"{text!r} is ambiguous: specify {choices}")
    if found[0] <= _EPOCH:
        raise out_of_range
    if found[0] > now:
        raise CommandFailed(f"{text!r} is in the future: it is now {now:%Y-%m-%d %H:%M:%S %Z}")
    return found[0]


def parse_past_s(text: str) -> float:
    """Parse a point in time, or a duration before now, into seconds since 1970. Raises CommandFailed."""
    now = datetime.now().astimezone()
    try:
        return now.timestamp() - parse_duration(text).total_seconds()
    except CommandFailed:
        return parse_time(text, now).timestamp()


def parse_duration(text: str) -> timedelta:
    """Parse a duration such as "3 days" or "1h30m". A month has 30 days, a year 365. Raises CommandFailed."""
    try:
        return _parse_length(text.strip().lower())
    except OverflowError:
        raise CommandFailed(f"{text!r} is too long: use a duration such as '3 days' or '10 years'") from None
    except ValueError:
        raise CommandFailed(f"{text!r} is not a duration such as '3 days' or '12 hours'") from None


def parse_lag_limit(text: str) -> float:
    """Parse a lag limit into seconds; 0 means no limit. A limit of zero is rejected, because it would promise
    no data loss.
    """
    text = text.strip().lower()
    if text in ("off", "none"):
        return 0.0
    if seconds := parse_duration(f"{text} s" if text[-1:].isdecimal() else text).total_seconds():
        return seconds
    raise CommandFailed("the lag limit must be at least 1 second, or off")


def format_duration(seconds: int) -> str:
    """Format a duration, as in "3 days", in the largest unit that gives a whole number."""
    unit = next(unit for unit in ("day", "hour", "minute", "second") if seconds % _SECONDS[unit] == 0)
    count = seconds // _SECONDS[unit]
    return f"{count} {unit}" if count == 1 else f"{count} {unit}s"


def _parse_length(text: str) -> timedelta:
    parts = _DURATION.findall(text)
    if not parts or _DURATION.sub("", text) or any(unit not in _SECONDS for _, unit in parts):
        raise ValueError(text)
    return timedelta(seconds=sum(float(count or 1) * _SECONDS[unit] for count, unit in parts))


def _meanings(text: str, now: datetime) -> set[datetime]:
    """Return all instants that the text can mean. Raises ValueError or OverflowError."""
    if text.lower() == "now":
        return {now}
    if text.lower() == "yesterday":  # PostgreSQL means the start of that day, `date` means 24 hours ago
        return _meanings("yesterday 0:00", now) | {now.replace(microsecond=0) - timedelta(days=1)}
    if text.lower().endswith(" ago"):
        return {now - _parse_length(text.lower().removesuffix(" ago"))}
    if _EPOCH_NUMBER.fullmatch(text):  # seconds, milliseconds, microseconds or nanoseconds
        decimals = max(0, len(text) - 10) if text.isdigit() else 0
        return {_EPOCH + timedelta(seconds=float(text.removeprefix("@")) / 10**decimals)}
    try:
        found = datetime.fromisoformat(text)
    except ValueError:
        return _from_words(text, now)
    return instants_of(found, found.tzinfo)


def _from_words(text: str, now: datetime) -> set[datetime]:
    """Parse a day, a time of day and a zone, in any order."""
    clock, rest = _take_clock(text)
    words = rest.replace(",", " ").split()
    zone = next((word for word in words if zones_named(word)), "")
    day = [word.lower() for word in words if word != zone]
    found = set()
    for each in zones_named(zone) or (None,):
        if day:
            for named in _days(day, now.astimezone(each).date()):
                found |= instants_of(datetime.combine(named, clock or time()), each)
        elif clock is not None:
            found |= _last(clock, each, now)
        else:
            raise ValueError(text)
    return found


def _take_clock(text: str) -> tuple[time | None, str]:
    """The time of day, and the rest of the text."""
    text = re.sub(r"(?i)\bnoon\b", "12:00", text)
    if (found := _CLOCK.search(text)) is None:
        return None, text
    hour = int(found[1])
    if found[3]:
        hour = datetime.strptime(f"{hour} {found[3]}", "%I %p").hour
    clock = time.fromisoformat(f"{hour:02}:{found[2] or '00'}")
    return clock, f"{text[: found.start()]} {text[found.end() :]}"


def _last(clock: time, zone: tzinfo | None, now: datetime) -> set[datetime]:
    """Return the latest occurrence of a time of day: at 0:10, 23:50 was yesterday."""
    today = datetime.combine(now.astimezone(zone).date(), clock)
    found = instants_of(today, zone)
    if found and min(found) > now:
        return instants_of(today - timedelta(days=1), zone)
    return {each for each in found if each <= now}


def _days(words: list[str], today: date) -> set[date]:
    """The days that the words can mean: at least one."""
    match words:
        case ["today"]:
            return {today}
        case ["yesterday"]:
            return {today - timedelta(days=1)}
        case ["last", name] if name in _WEEKDAYS:
            return _days([name], today - timedelta(days=1))
        case [name] if name in _WEEKDAYS:
            return {today - timedelta(days=(today.weekday() - _WEEKDAYS[name]) % 7)}
        case [name, *rest] if name in _WEEKDAYS:
            found = {day for day in _days(rest, today) if day.weekday() == _WEEKDAYS[name]}
        case _:
            text = " ".join(words)
            this_year = {day for day in _dates(f"{text} {today.year}") if day <= today}
            found = _dates(text) or this_year or _dates(f"{text} {today.year - 1}")
    if not found:
        raise ValueError(words)
    return found


def _dates(text: str) -> set[date]:
    found = set()
    for form in _DATES:
        with suppress(ValueError):
            found.add(datetime.strptime(text, form).date())
    return found


def format_time(time_s: float) -> str:
    return f"{datetime.fromtimestamp(time_s):%Y-%m-%d %H:%M:%S}"


def parse_time_us(text: str | None) -> int:
    """Parse a point in time into microseconds since 1970.

    Without a time, return 0, which means the latest.
    """
    return 0 if text is None else round(1e6 * parse_time(text, datetime.now().astimezone()).timestamp())


def format_time_us(time_us: int) -> str:
    return f"{datetime.fromtimestamp(time_us / 1e6):%Y-%m-%d %H:%M:%S.%f}"[:-3]
