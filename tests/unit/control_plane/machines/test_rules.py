"""The pure rules by which a loopback deployment adds machines, rebalances onto them, and removes them."""

from dataclasses import replace
from itertools import pairwise

import pytest

from cluster.processes import DesiredState
from cluster.versions import VERSION
from control_plane.machines import join_rules
from control_plane.machines.placement_rules import endpoints_for, port_of, with_node
from control_plane.machines.process_rules import hold, processes_of, record_faults, targets_of
from control_plane.machines.rebalance_rules import instances_to_move, move_instance, rebalance
from control_plane.metadata.encoding import decode, encode_changes
from control_plane.probes.health import RepairTimeouts
from control_plane.probes.reports import AgedReport
from control_plane.state import rules
from control_plane.state.clusters.cluster_specs import assignment_of
from control_plane.state.clusters.multi_writer import put_members
from control_plane.state.event_log import with_events
from control_plane.state.models.machines import Machine, SharedSettings
from control_plane.state.models.node_reports import NodeReport, SegmentReport
from control_plane.state.state import State
from control_plane.status.machine_status import add_machines
from control_plane.volumes.repair_rules import plan_membership
from control_plane.volumes.repair_steps import Begin, RepairInputs
from proto.status_pb2 import ClusterStatus
from tests.unit.control_plane.machines.machine_states import ask, first, joined, on_loopback, with_groups
from volume.errors import InvalidRequest
from volume.ids import SegmentId
from volume.segment_state import SegmentState


def reports_of(state):
    return {
        (volume.id, group.id, member.node): SegmentReport(
            volume.id,
            SegmentId(group.id, member.slot),
            1,
            1,
            1,
            1,
            group.membership_epoch,
            SegmentState.OK,
            0,
            0,
            0,
            0,
        )
        for volume in state.volumes()
        for group in volume.groups
        for member in group.members
    }


def settled(state):
    """Complete every move that the planner starts."""
    for _ in range(50):
        facts = RepairInputs(0, state.nodes, {}, reports_of(state))
        moves = [
            it for it in plan_membership(state.volumes(), facts, RepairTimeouts()) if isinstance(it, Begin)
        ]
        for it in moves:
            group, epoch = it.group.id, it.group.membership_epoch
            state = rules.begin_change(state, "main", group, epoch, it.slot, it.target, it.reason)
            state = rules.mark_created(state, "main", group, it.slot, it.target)
            state = rules.end_change(state, "main", group, epoch + 1, it.slot, keep_new=True)
        for each in instances_to_move(state):
            state = move_instance(state, each.id, [it.name for it in state.machines])
        state = rebalance(state)
        if not moves:
            return state
    raise AssertionError("the moves never end")


def shown(state, silent=()):
    reports = {
        node.id: AgedReport(
            NodeReport.of(tuple(it for key, it in reports_of(state).items() if key[2] == node.id), 0), 0
        )
        for node in state.nodes
        if node.machine not in silent
    }
    status = ClusterStatus()
    add_machines(status, state, {each.name for each in state.machines} - set(silent), reports)
    return {each.name: each for each in status.machines}


def assert_no_port_twice(state):
    for machine in state.present_machines():
        processes = [each for each in processes_of(state, machine.name) if each.role != "endpoints"]
        addresses = [it for each in processes for it in (each.address, each.metrics, each.sql) if it]
        assert all(each.startswith(f"{machine.host}:") for each in addresses)
        ports = [port_of(each) for each in (*addresses, *(it.address for it in state.endpoints))]
        assert len(ports) == len(set(ports))


def test_the_first_machine_takes_over_everything_of_a_cluster_on_loopback():
    before, state = on_loopback(15), first(15)
    assert_no_port_twice(state)
    assert [each.id for each in state.instances] == [each.id for each in before.instances]
    at = {(each.cluster, each.name): each.address for each in state.endpoints}
    assert (at["main", "~writer"], at["main", "reader"], len(at)) == ("10.0.0.1:5440", "10.0.0.1:5441", 6)
    assert state.volume("main").groups[0].membership_epoch > before.volume("main").groups[0].membership_epoch
    assert decode(encode_changes(State(), state)) == state
    assert rebalance(state) == state


def test_temporary_nodes_go_when_their_zones_get_machines():
    state = joined(first(readers=1), "az2", "az3")
    assert (shown(state)["m1"].segments_to_move, shown(state)["m1"].instances_to_move) == (16, 1)
    state = settled(state)
    assert_no_port_twice(state)
    assert sorted(each.machine for each in state.nodes) == ["m1", "m1", "m2", "m2", "m3", "m3"]
    where = {each.id: each.machine for each in state.instances}
    assert where == {"db1": "m1", "db2": "m2", "db3": "m3", "copy-db1": "m1"}
    assert not any(each.segments_to_move or each.stands_in_for for each in shown(state).values())


def test_status_says_what_the_loss_of_a_machine_would_cost():
    def costs(state, silent=()):
        return [each.loss_costs for each in shown(state, silent).values()]

    two = settled(joined(first(), "az2"))
    three = settled(joined(two, "az3"))
    assert costs(two) == ["data", "nothing"]
    assert costs(three) == ["control", "nothing", "nothing"]
    assert costs(three, silent=["m3"]) == ["data", "data", "nothing"]


def test_a_zone_with_two_machines_has_a_copy_on_each():
    state = joined(settled(joined(first(), "az2", "az3")), "az1", "az2", "az3")
    assert shown(state)["m2"].segments_to_move == 4
    for each in (settled(state), with_groups(settled(state), 30)):
        machine_of = {node.id: node.machine for node in each.nodes}
        for group in each.volume("main").groups:
            assert len({machine_of[member.node] for member in group.members}) == 6


def test_a_token_admits_one_machine_for_an_hour():
    state = join_rules.add_token(first(), "secret", 0)
    assert "secret" not in repr(state.join_tokens)
    assert not join_rules.token_of(state, "wrong", 1) and not join_rules.token_of(state, "secret", 3600)
    state = ask(state, "az2", "10.0.0.2")
    assert ask(state, "az2", "10.0.0.2") == state  # an interrupted join
    with pytest.raises(InvalidRequest, match="another machine has already used"):
        ask(state, "az3", "10.0.0.3")
    assert len(state.nodes) == 6
    assert not join_rules.token_of(join_rules.arrive(state, "m2"), "secret", 1)


@pytest.mark.parametrize(
    ("az", "host", "name", "why"),
    [
        ("az4", "10.0.0.2", "", "unknown zone"),
        ("az2", "here", "", "not an IP address"),
        ("az2", "10.0.0.256", "", "not an IP address"),
        ("az2", "db2.example.com", "m1", "in use"),
        ("az2", "0.0.0.0", "", "cannot reach"),
        ("az2", "10.0.0.1", "", "is already the machine m1"),
        ("az2", "10.0.0.2", "m1", "in use"),
        ("az2", "10.0.0.2", "db1", "in use"),
        ("az2", "10.0.0.2", "a@b", "invalid machine name"),
    ],
)
def test_a_join_is_refused_with_its_reason(az, host, name, why):
    with pytest.raises(InvalidRequest, match=why):
        ask(join_rules.add_token(first(), "secret", 0), az, host, name)


def test_a_machine_leaves_only_if_its_copies_can_move_elsewhere():
    state = settled(joined(first(), "az2", "az3"))
    for name, why in (("m1", "only control plane"), ("m3", "last machine of az3"), ("m9", "no machine")):
        with pytest.raises(InvalidRequest, match=why):
            join_rules.leave(state, name)
    for leaving in (
        join_rules.leave(state, "m3", temporary_nodes=True),
        join_rules.leave(joined(state, "az3"), "m3"),
    ):
        assert not leaving.machine("m3").removed
        left = settled(leaving)
        assert left.machine("m3").removed and not processes_of(left, "m3")
        assert len(left.nodes) == 6 and "m3" not in shown(left)
        assert_no_port_twice(left)
        assert joined(left, "az3").machines[-1].name != "m3"


def test_temporary_nodes_stay_if_the_new_machine_leaves_before_they_are_drained():
    state = settled(join_rules.leave(joined(first(), "az2"), "m2", temporary_nodes=True))
    assert state.nodes == first().nodes


def test_a_lost_machine_is_removed_at_once_and_shown_until_its_copies_are_replaced():
    state = join_rules.leave(settled(joined(first(), "az2", "az3")), "m3", temporary_nodes=True, lost=True)
    assert state.machine("m3").removed and shown(state)["m3"].state == "lost"
    assert "m3" not in shown(settled(state))


def test_the_last_machine_of_a_zone_is_replaced_at_its_address_as_the_error_advises():
    state = join_rules.add_token(settled(joined(first(), "az2", "az3")), "secret", 0)
    with pytest.raises(InvalidRequest, match="`sixfold machines remove m3 --lost` first"):
        ask(state, "az3", "10.0.0.3")
    state = settled(join_rules.arrive(ask(join_rules.leave(state, "m3", lost=True), "az3", "10.0.0.3"), "m4"))
    assert [each.machine for each in state.nodes if each.az == "az3"] == ["m4", "m4"]


def test_faults_reach_processes_zones_and_machines_but_no_control_plane():
    state = settled(joined(first(), "az2"))
    assert targets_of(state, "api") == {"api@m1": "m1", "api@m2": "m2"}
    assert set(targets_of(state, "az2")) == {"s7", "s8", "db2"}
    assert "control@m1" not in targets_of(state, "m1")
    killed = rebalance(hold(state, targets_of(state, "m2"), DesiredState.KILLED))
    assert {each.wanted for each in processes_of(killed, "m2")} == {DesiredState.KILLED}
    assert record_faults(killed, "m1", {}, clears_others=True) == killed
    assert record_faults(killed, "m2", {}, clears_others=False) == killed
    assert record_faults(killed, "m2", {}, clears_others=True) == state


def test_ports_of_endpoints_are_free_on_every_machine():
    state = joined(first(), "az2")
    for _ in range(6):
        state = with_node(state, "az2")
    state = rules.put_endpoints(state, endpoints_for(state, "new", 0))
    assert_no_port_twice(state)
    with pytest.raises(InvalidRequest, match="port 5440 is in use"):
        endpoints_for(state, "other", 5440)


def test_events_record_machines_that_join_and_leave():
    before = first(readers=1)
    states = [before, joined(before, "az2")]
    states += [settled(states[-1]), join_rules.leave(settled(states[-1]), "m2", temporary_nodes=True)]
    states.append(settled(states[-1]))
    assert [it.message for pair in pairwise(states) for it in with_events(*pair, 0).events.values()] == [
        "The machine m2 has joined az2, at 10.0.0.2",
        "The instance was moved from m1 to m2",
        "The machine m2 begins to leave",
        "The instance was moved from m2 to m1",
        "The machine m2 was removed",
    ]


def test_multi_writer_members_keep_one_zone_each_and_machines_add_no_reader():
    state = put_members(on_loopback(2), dict.fromkeys(("db1", "db2", "db3"), ""), 0)
    state = replace(state, instances=tuple(replace(each, az="az1") for each in state.instances))
    state = join_rules.found(state, Machine("m1", "az1", "10.0.0.1", 5440), SharedSettings(base_port=5440))
    state = joined(state, "az2")
    state = move_instance(state, "db3", {"m2"})  # as after the loss of its machine
    state = joined(state, "az3", "az1")
    assert [each.az for each in state.instances_of("main")] == ["az1", "az2", "az3"]
    assert [each.id for each in instances_to_move(state)] == ["db2", "db3"]


def test_an_iam_token_may_name_a_dns_name_with_the_port_of_an_endpoint():
    state = joined(first(), "az2")
    accepted = assignment_of(state, "main", state.instances[0], 1).reached_at
    assert {"cluster.sixfold:5440", "reader.sixfold:5441"} <= set(accepted)


def test_a_machine_may_join_without_a_reader():
    state = join_rules.add_token(join_rules.change_machine(first(), "m1", version=VERSION), "secret", 0)
    state = join_rules.join(state, state.join_tokens[0], "", "az2", "10.0.0.2", no_reader=True)
    state = join_rules.arrive(state, "m2")
    assert [each.machine for each in state.instances_of("main")] == ["m1"]
    assert sum(each.machine == "m2" for each in state.nodes) == 2
