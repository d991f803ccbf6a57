"""Which region is the primary, whichever steps are interrupted, delayed or repeated."""

import random
from contextlib import suppress

import pytest

from clients.regions import region_state_from, region_state_message
from cluster.errors import CommandFailed
from cluster.regions import Progress, Region, RegionState
from control_plane.metadata.encoding import decode, encode_changes
from control_plane.state.clusters import regions as rules
from control_plane.state.state import State
from operations.times import parse_lag_limit
from sixfold.parsing.region_urls import parse_region
from volume.errors import InvalidRequest


def _regions(names: str) -> list[RegionState]:
    first, *others = (Region(name, f"{name}:1", f"{name}:2") for name in names)
    region_state = rules.new_global_database(first, "user", "id", 1.0)
    for each in others:
        region_state = rules.joined(region_state, each, first)
    return [RegionState(name, region_state.topology) for name in names]


def _begun(region_state: RegionState, divergence: str = "") -> RegionState:
    return rules.served(region_state, region_state.topology.mark, divergence, "user")


def _promoted(region_state: RegionState, complete_s: float, now_s: float) -> RegionState:
    return rules.promoted(region_state, Progress(True, complete_s=complete_s), f"at {now_s}", now_s)


def test_switchovers_never_let_two_regions_write() -> None:
    rng, regions = random.Random(1), _regions("abc")
    sent = [regions[0].topology]
    for step in range(3000):
        own = regions[at := rng.randrange(3)]
        with suppress(InvalidRequest):
            match rng.randrange(5):
                case 0:
                    own = rules.paused(own)
                case 1:
                    own = rules.resumed(own)
                case 2:
                    own = rules.commit_switchover(own, 1, rng.choice("abc"), str(step), rng.random())
                case 3:
                    own = _begun(own)
                case 4:
                    own = rules.merge_topology(own, rng.choice(sent[-200:]))
        regions[at] = own
        sent.append(own.topology)
        assert sum(not each.follows for each in regions) <= 1
    assert sent[-1].primary_term.term > 5


def test_a_promotion_ends_a_switchover() -> None:
    a, _, c = _regions("abc")
    a = rules.paused(a)
    with pytest.raises(InvalidRequest, match="c became the primary"):
        rules.commit_switchover(rules.merge_topology(a, _promoted(c, 5, 6).topology), a.pause, "b", "x", 7)


def test_the_later_of_two_promotions_wins_and_the_other_region_fails_back() -> None:
    a, b, c = _regions("abc")
    b, c = _begun(_promoted(b, 5, 10), "p5"), _begun(_promoted(c, 7, 11), "p7")
    assert rules.merge_topology(c, b.topology) == c
    loser = rules.merge_topology(b, c.topology)
    assert loser.follows and loser.last_cut != b.last_cut
    assert rules.failback_time_s(loser, 1) < rules.failback_time_s(loser, 0) < 5
    marks = ("", a.topology.mark, b.topology.mark, c.topology.mark)
    assert [c.topology.divergences_since(each) for each in marks] == [["p7"], ["p7"], None, []]


def test_a_promoted_region_that_never_begins_can_be_replaced() -> None:
    a, b = _regions("ab")
    a = rules.merge_topology(a, _promoted(b, 5, 10).topology)
    a = _begun(rules.promoted(a, Progress(), "x", 11), "end")
    assert (a.topology.primary_term.term, a.topology.divergences_since("")) == (3, ["end"])


@pytest.mark.parametrize(("names", "limit_s"), [("ab", 0), ("abc", 20)])
def test_the_limit_outlasts_a_promotion_only_if_a_secondary_is_left(names: str, limit_s: int) -> None:
    a, b, *_ = _regions(names)
    assert (
        _promoted(rules.merge_topology(b, rules.limited(a, 20).topology), 5, 6).topology.max_lag_s == limit_s
    )


def test_a_region_state_is_stored_and_sent_whole() -> None:
    region_state = _begun(_promoted(_regions("ab")[1], 5, 6), "p")
    assert (
        decode(encode_changes(State(), State(main_region_state=region_state))).main_region_state
        == region_state
    )
    assert region_state_from(region_state_message(region_state)) == region_state


@pytest.mark.parametrize(
    ("url", "sql", "control"),
    [
        ("postgresql://sixfold@127.0.0.1:6440/main", "127.0.0.1:6440", "127.0.0.1:6450"),
        (" localhost", "localhost:5440", "localhost:5450"),
        ("[::1]:7000?control=7001", "[::1]:7000", "[::1]:7001"),
    ],
)
def test_urls_of_clusters(url: str, sql: str, control: str) -> None:
    assert parse_region("West", url) == Region("west", sql, control)


@pytest.mark.parametrize(
    "url", ["", "/a/folder", "s3://bucket", "a:99999", "a?control=b", "postgres://u:secret@a"]
)
def test_wrong_urls_are_refused_without_their_password(url: str) -> None:
    with pytest.raises(CommandFailed) as refusal:
        parse_region("", url)
    assert "secret" not in str(refusal.value)


def test_limits_as_users_write_them() -> None:
    assert [parse_lag_limit(each) for each in ("20", "20s", "2 minutes", "OFF")] == [20, 20, 120, 0]
    with pytest.raises(CommandFailed):
        parse_lag_limit("0")


def test_a_sixth_secondary_is_refused_but_may_replace_one_at_its_address() -> None:
    full = _regions("abcdef")[0]
    with pytest.raises(InvalidRequest, match="at most 5 secondary regions"):
        rules.joined(full, Region("g", "g:1", "g:2"), full.topology.primary)
    assert len(rules.joined(full, Region("g", "f:1", "f:2"), full.topology.primary).others) == 5
