"""The rules for a cluster's injected faults."""

import math
from dataclasses import replace

import pytest

from clients.instance import assignment_from, assignment_message
from cluster.assignment import Assignment
from cluster.capacity import Capacity
from cluster.faults import NOT_STALE, Fault, FaultKind, StaleEndpoint
from cluster.routing.endpoint import Target
from cluster.security.roles import METHODS, Action
from cluster.writer_term import WriterTerm
from control_plane.metadata.encoding import decode, encode_changes
from control_plane.state import rules
from control_plane.state.clusters import faults
from control_plane.state.event_log import with_events
from control_plane.state.models.core import Instance, Origin
from control_plane.state.state import State
from volume.errors import InvalidRequest
from volume.timeline import EMPTY_TIMELINE

LAG = Fault(FaultKind.LAG, 60, delay_s=5, began_s=1000)
STALE = replace(LAG, kind=FaultKind.STALE_ENDPOINT)
SLOW = replace(LAG, kind=FaultKind.SLOW_STORAGE, delay_s=0.02)


def promoted(state, writer):
    term = len(state.writer_terms("dev")) + 1
    return rules.promote(state, "dev", WriterTerm(term, writer, "test", 1000))


DEV = rules.put_nodes(
    rules.create_volume(State(), "dev", 1), (), [Instance("dev-db1", "az1", "w:1", "w:2", cluster="dev")]
)
READERS = [Instance(id, "az2", f"{id}:1", f"{id}:2", cluster="dev") for id in ("a", "b")]
SHOP = promoted(rules.put_nodes(DEV, (), READERS), "dev-db1")


@pytest.mark.parametrize(
    ("state", "fault", "message"),
    [
        (DEV, LAG, "needs a reader"),
        (DEV, STALE, "needs a reader"),
        (SHOP, replace(LAG, instances=("dev-db1",)), "is the writer"),
        (SHOP, replace(LAG, instances=("db1",)), "no instance named"),
        (SHOP, replace(LAG, duration_s=3601), "at most an hour"),
        (SHOP, replace(LAG, duration_s=math.nan), "at most an hour"),
        (SHOP, replace(LAG, delay_s=61), "--for"),
        (SHOP, replace(SLOW, delay_s=6), "at most 5 s"),
        (SHOP, replace(SLOW, jitter_s=math.nan), "at most 5 s"),
        (SHOP, replace(SLOW, percent=101), "percentage"),
        (rules.change_spec(SHOP, "dev", capacity=Capacity(gateway=True)), STALE, "gateway"),
        (rules.change_spec(SHOP, "dev", stopped=True), SLOW, "is stopped"),
    ],
)
def test_a_fault_that_cannot_apply_is_refused(state, fault, message):
    with pytest.raises(InvalidRequest, match=message):
        faults.inject(state, "dev", fault)


def test_a_fault_needs_an_operator():
    assert METHODS["Faults/InjectFault"] is METHODS["Faults/ClearFaults"] is Action.OPERATE


def test_a_fault_is_stored_and_sent_but_not_cloned():
    state = faults.inject(SHOP, "dev", replace(LAG, instances=("a",)))
    assert decode(encode_changes(State(), state)).spec("dev") == state.spec("dev")
    volume = state.volume("dev")
    forked = rules.create_fork(state, "copy", volume, Origin(volume.id, 0, 0, EMPTY_TIMELINE), [])
    assert faults.clusters_with_faults(forked) == ["dev"]
    assignment = Assignment(faults=(SLOW,), stale_endpoint=StaleEndpoint(5.0, ("a:2",)))
    received = assignment_from(assignment_message("a", assignment))
    assert (received.faults, received.stale_endpoint) == (assignment.faults, assignment.stale_endpoint)


def test_a_fault_replaces_one_of_its_kind_and_expires_with_events():
    state = faults.inject(faults.inject(SHOP, "dev", replace(LAG, delay_s=1)), "dev", LAG)
    assert faults.expire(state, 1059) is state
    for now_s in (1060, 900):  # the clock may be set back
        events = with_events(state, faults.expire(state, now_s), now_s).events.values()
        assert [each.message for each in events] == ["Removed the fault: a lag of 5 s on all readers"]


_TARGETS = [Target(id, f"{id}:2", id == "a", serves=True) for id in ("a", "b", "dev-db1")]
_ARMED = faults.inject(SHOP, "dev", replace(STALE, duration_s=300))
_MOVED = rules.record_served(promoted(_ARMED, "a"), "dev", 2, 1010)


def _stale(state, now_s, targets=_TARGETS, timer=None, *, expects_reader=True):
    return (timer or faults.StaleTimer("dev", 900)).endpoint(state, targets, now_s, lambda: expects_reader)


def test_the_endpoint_is_stale_only_after_a_later_failover_and_until_the_fault_ends():
    assert _stale(faults.inject(promoted(SHOP, "a"), "dev", STALE), 1010) is NOT_STALE
    assert _stale(promoted(_ARMED, "dev-db1"), 1010) is NOT_STALE
    assert _stale(_MOVED, 1010) == StaleEndpoint(1015, ("dev-db1:2", "b:2"))
    assert _stale(_MOVED, 1298).until_s == 1300


def test_the_stale_time_begins_when_a_reader_answers():
    timer, only_writer = faults.StaleTimer("dev", 900), _TARGETS[:1]
    assert _stale(_MOVED, 1010, only_writer, timer, expects_reader=False).until_s == 1015
    assert _stale(_MOVED, 1020, only_writer, timer).until_s == 1075
    assert [_stale(_MOVED, now_s, timer=timer).until_s for now_s in (1030, 1040)] == [1035, 1035]


def test_a_new_control_plane_does_not_repeat_the_stale_time():
    assert _stale(_MOVED, 1100, timer=faults.StaleTimer("dev", 1090)).until_s == 1015
