"""AWS's rate and cron expressions."""

from datetime import datetime

import pytest

from cluster.scheduling.expressions import next_time_s
from volume.errors import InvalidRequest

WEDNESDAY_S = datetime.fromisoformat("2027-01-06 10:00Z").timestamp()


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("rate(15 days)", "2027-01-21 10:00"),
        ("rate(4 hours)", "2027-01-06 14:00"),
        ("cron(0 10 * * ? *)", "2027-01-07 10:00"),
        ("cron(30 10 * * ? *)", "2027-01-06 10:30"),
        ("cron(0 /8 * * ? *)", "2027-01-06 16:00"),
        ("cron(0 0 ? FEB MON#5 *)", "2044-02-29 00:00"),
        ("cron(0 2/8 * * ? *)", "2027-01-06 18:00"),
        ("cron(0 8 ? * sat,MON *)", "2027-01-09 08:00"),
        ("cron(0 8 ? * MON-FRI *)", "2027-01-07 08:00"),
        ("cron(0 1 ? 1/3 SUN#1 *)", "2027-04-04 01:00"),
        ("cron(0 17 L FEB ? *)", "2027-02-28 17:00"),
        ("cron(0 0 ? * FRIL *)", "2027-01-29 00:00"),
        ("cron(0 0 29 2 ? *)", "2028-02-29 00:00"),
    ],
)
def test_the_next_time(expression, expected):
    assert next_time_s(expression, WEDNESDAY_S) == datetime.fromisoformat(f"{expected}Z").timestamp()


@pytest.mark.parametrize(
    "expression",
    ["", "rate(0 days)", "cron(0 24 * * ? *)", "cron(0 0 30 2 ? *)", "cron(0 */0 * * ? *)", "cron(0 *)"],
)
def test_an_invalid_expression_is_refused(expression):
    with pytest.raises(InvalidRequest, match="invalid schedule"):
        next_time_s(expression, WEDNESDAY_S)
