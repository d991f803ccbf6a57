"""Which instances an endpoint routes to, and in which order."""

import pytest

from cluster.routing.endpoint import BalancingPolicy, Endpoint, Target
from endpoints.balancing import rank_targets

_ALL = (
    Target("db1", "", writes=True, serves=True),
    Target("db2", "", writes=False, serves=True),
    Target("db3", "", writes=False, serves=True),
)
_OF_CLONE = Target("dev-db1", "", writes=True, serves=True, cluster="dev")
_STALE = Target("db2", "", writes=False, serves=False)
_ANY = Endpoint("reader", "")
_LISTED = Endpoint("", "", only=("db1", "db2"))


@pytest.mark.parametrize(
    ("why", "endpoint", "targets", "connections", "expected"),
    [
        ("the readers", _ANY, _ALL, {}, ["db2", "db3"]),
        ("the writer only if it is listed", _LISTED, _ALL, {"db2": 1}, ["db2", "db1"]),
        ("also while its reader does not serve", _LISTED, [_ALL[0], _STALE], {}, ["db1"]),
        ("or if no member is a reader", Endpoint("", "", besides=("db2", "db3")), _ALL, {}, ["db1"]),
        ("an exclusion does not list it", Endpoint("", "", besides=("db3",)), [_ALL[0], _STALE], {}, []),
        ("the reader with fewest connections", _ANY, _ALL, {"db2": 3, "db3": 2}, ["db3", "db2"]),
        ("neither the writer nor a reader that does not serve", _ANY, [_ALL[0], _STALE], {}, []),
        ("not even if it is named", Endpoint("", "", only=("db2",)), [_ALL[0], _STALE], {}, []),
        ("without a writer it comes last", _ANY, [_STALE, _ALL[2], _OF_CLONE], {}, ["db3", "db2"]),
        ("only those named", Endpoint("", "", only=("db3",)), _ALL, {}, ["db3"]),
        ("all but those named", Endpoint("", "", besides=("db1", "db2")), _ALL, {}, ["db3"]),
        ("its own cluster's", Endpoint("reader", "", cluster="dev"), [*_ALL, _OF_CLONE], {}, ["dev-db1"]),
        ("never the writer", Endpoint("", "", spread=BalancingPolicy.READERS), _ALL, {}, ["db2", "db3"]),
        (
            "the writer like a reader",
            Endpoint("", "", spread=BalancingPolicy.ALL),
            _ALL,
            {"db2": 1},
            ["db1", "db3", "db2"],
        ),
        ("nobody is there", _ANY, [], {}, []),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_order(
    why: str, endpoint: Endpoint, targets: list[Target], connections: dict[str, int], expected: list[str]
) -> None:
    assert [each.id for each in rank_targets(endpoint, targets, connections)] == expected


def test_multiple_writers_share_the_connections_and_one_that_is_out_gets_none() -> None:
    endpoint = Endpoint("~writer", "h:1")
    writers = [Target(id, "", writes=True, serves=id != "db2") for id in ("db1", "db2", "db3")]
    assert [each.id for each in rank_targets(endpoint, writers, {"db1": 1})] == ["db3", "db1"]
    assert not rank_targets(
        endpoint, [Target(each.id, "", writes=True, serves=False) for each in writers], {}
    )
