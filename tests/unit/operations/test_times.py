"""Times as people write them."""

import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime, timedelta, timezone

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from cluster.errors import CommandFailed
from operations.times import format_duration, parse_duration, parse_time

_HERE = timezone(timedelta(hours=1))
_SUMMER = timezone(timedelta(hours=2))
_NOW = datetime(2026, 12, 17, 10, 30, 15, tzinfo=_HERE)


@pytest.fixture(autouse=True)
def _in_berlin(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with monkeypatch.context() as changed:
        changed.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("now", _NOW),
        ("10:05", datetime(2026, 12, 17, 10, 5, tzinfo=_HERE)),
        ("9:05:30", datetime(2026, 12, 17, 9, 5, 30, tzinfo=_HERE)),
        ("23:50", datetime(2026, 12, 16, 23, 50, tzinfo=_HERE)),
        ("2026-12-17 10:05", datetime(2026, 12, 17, 10, 5, tzinfo=_HERE)),
        ("2026-07-17 10:05", datetime(2026, 7, 17, 10, 5, tzinfo=_SUMMER)),
        ("2026-12-17 10:05:06.250", datetime(2026, 12, 17, 10, 5, 6, 250_000, tzinfo=_HERE)),
        ("2026-12-17T08:05:00Z", datetime(2026, 12, 17, 9, 5, tzinfo=_HERE)),
        ("2026-12-17T08:05:00-01:00", datetime(2026, 12, 17, 10, 5, tzinfo=_HERE)),
        ("5 minutes ago", _NOW - timedelta(minutes=5)),
        ("an hour ago", _NOW - timedelta(hours=1)),
        ("1.5 Hours ago", _NOW - timedelta(minutes=90)),
        ("30s ago", _NOW - timedelta(seconds=30)),
        ("2 days ago", _NOW - timedelta(days=2)),
    ],
)
def test_times_are_parsed(text: str, expected: datetime) -> None:
    assert parse_time(text, _NOW) == expected


@pytest.mark.parametrize("text", ["", "soon", "25:00", "5 parsecs ago", "2026-13-01 10:00", "10"])
def test_an_invalid_time_is_refused_with_examples(text: str) -> None:
    with pytest.raises(CommandFailed, match="5 minutes ago"):
        parse_time(text, _NOW)


def test_a_future_time_is_refused() -> None:
    with pytest.raises(CommandFailed, match="is in the future"):
        parse_time("2026-12-17 10:31", _NOW)


def test_yesterday_may_have_had_another_utc_offset() -> None:
    now = datetime(2026, 10, 25, 10, 0, tzinfo=_HERE)
    assert parse_time("23:50", now) == datetime(2026, 10, 24, 23, 50, tzinfo=_SUMMER)


def test_durations_are_parsed() -> None:
    assert parse_duration("3 days") == timedelta(days=3)
    with pytest.raises(CommandFailed, match="12 hours"):
        parse_duration("3")


def test_a_duration_is_shown_in_its_largest_unit() -> None:
    for text in ("1 day", "3 days", "36 hours", "90 minutes", "61 seconds"):
        assert format_duration(int(parse_duration(text).total_seconds())) == text


@pytest.mark.parametrize(
    "text",
    [
        "yesterday 14:00",
        "Yesterday at 2pm",
        "14:00 yesterday",
        "last wednesday 14:00",
        "13:00 UTC",
        "20 hours 30 minutes 15 seconds ago",
        "20h30m15s ago",
        "20 hours, 30 min and 15 s ago",
        "2026-12-16 13:00 UTC",
        "2026-12-16 13:00:00.000 GMT",
        "2026-12-16 15:00:00+02",
        "2026-12-16 15:00 UTC+2",
        "2026-12-16 8:00 America/New_York",
        "2026-12-16 18:30:00 +0530",
        "2026-12-16T14:00:00,000000000+01:00",
        "Wed Dec 16 14:00:00 CET 2026",
        "Wed Dec 16 05:00:00 AM PST 2026",
        "Wed 16 Dec 2026 02:00:00 PM CET",
        "Wed Dec 16 10:00:00 -03 2026",
        "Wed, 16 Dec 2026 13:00:00 +0000",
        "December 16, 2026 2:00 pm",
        "Dec 16 14:00",
        "16.12.2026 14:00",
        "16/12/2026 14:00",
        "12/16/2026 14:00",
        "1797426000",
        "@1797426000.0",
        "1797426000000",
        "1797426000000000",
    ],
)
def test_many_ways_to_write_one_moment(text: str) -> None:
    assert parse_time(text, _NOW) == datetime(2026, 12, 16, 14, tzinfo=_HERE)


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("03/04/2026", "'2026-03-04 00:00:00+01:00' or '2026-04-03 00:00:00+02:00'"),
        ("2026-10-25 02:30", "'2026-10-25 02:30:00+02:00' or '2026-10-25 02:30:00+01:00'"),
        ("2026-12-01 10:00 CST", "'2026-12-01 10:00:00+08:00' or '2026-12-01 10:00:00-06:00'"),
        ("yesterday", "'2026-12-16 00:00:00+01:00' or '2026-12-16 10:30:15+01:00'"),
        ("2026-03-29 02:30", "daylight saving time began"),
        *((text, "out of range") for text in ("1969-12-31", "@0", "99999 days ago", "999999999999 days ago")),
        *(
            (text, "not a time")
            for text in ("10:00 XYZ", "Mon Dec 16 14:00 2026", "13pm", "UTC", "1,5 hours ago")
        ),
    ],
)
def test_nothing_is_guessed(text: str, line: str) -> None:
    with pytest.raises(CommandFailed) as refusal:
        parse_time(text, _NOW)
    assert line in str(refusal.value)


@given(
    st.lists(
        st.sampled_from([*"019:-+/.@ T²", "0001-01-01", "9999-12-31", "9" * 400, " 23:59 ", "y ago", "CET"])
    )
)
@settings(deadline=None, derandomize=True, suppress_health_check=list(HealthCheck))
def test_any_text_is_a_past_time_or_is_refused(pieces: list[str]) -> None:
    with suppress(CommandFailed):
        assert 0 < parse_time("".join(pieces), _NOW).timestamp() <= _NOW.timestamp()


def test_long_durations() -> None:
    assert parse_duration("a year 1 month 2 weeks") == timedelta(days=409)
    with pytest.raises(CommandFailed, match="too long"):
        parse_duration("9999999999999 days")
