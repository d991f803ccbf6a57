"""Which machines run an etcd member. A list represents etcd's membership."""

from dataclasses import replace
from itertools import count

import pytest

from control_plane.election import rules as election_rules
from control_plane.machines.join_rules import change_machine
from control_plane.state.models.machines import Machine
from control_plane.state.state import State


class World:
    """The metadata, together with a model of etcd's member list."""

    def __init__(self, *zones, crashes=False):
        """With `crashes`, every other new member is not recorded, as if the leader had died at that point."""
        self.state, self.silent, self.ids, self.crashes = State(), set(), count(2), crashes
        for zone in zones:
            self.join(zone)
        self.state = election_rules.moved(
            election_rules.bootstrapped(change_machine(self.state, "m1", runs_control=True), "", "")
        )
        self.members = [election_rules.EtcdMember(1, self.state.etcd.members[0].url, True)]

    def join(self, zone):
        number = len(self.state.machines) + 1
        machine = Machine(f"m{number}", f"az{zone}", f"10.0.0.{number}", 5440)
        self.state = replace(self.state, machines=(*self.state.machines, machine))

    def change(self, name, **fields):
        self.state = change_machine(self.state, name, **fields)

    def settle(self):
        """Return the machines that run a control plane.

        Checks after every step that a majority is reachable.
        """
        answering = {each.name for each in self.state.machines} - self.silent
        for _ in range(30):
            self.state = election_rules.as_in_etcd(self.state, self.members)
            voters = [each.machine for each in self.state.etcd.members if each.votes]
            assert 2 * len(answering.intersection(voters)) > len(voters)
            match election_rules.next_step(self.state, self.members, answering):
                case None:
                    assert election_rules.is_complete(self.state, answering)
                    return " ".join(each.name for each in self.state.machines if each.runs_control)
                case election_rules.AddMember(machine):
                    assert all(each.votes for each in self.members) and answering.issuperset(voters)
                    self.members.append(
                        election_rules.EtcdMember(
                            id := next(self.ids), election_rules.peer_url(machine), False
                        )
                    )
                    if not (self.crashes and id % 2 == 0):
                        self.state = election_rules.with_etcd_member(self.state, machine, id)
                case election_rules.PromoteMember(id):
                    self.members = [replace(it, votes=it.votes or it.id == id) for it in self.members]
                case election_rules.RemoveMember(id):
                    self.members = [each for each in self.members if each.id != id]
        raise AssertionError("the steps never end")


@pytest.mark.parametrize("crashes", [False, True])
def test_three_machines_of_different_zones_get_the_etcd_members(crashes):
    world = World(1, 1, 2, crashes=crashes)
    assert world.settle() == "m1 m2 m3"
    world.join(2)
    assert world.settle() == "m1 m2 m3"
    world.join(3)
    assert world.settle() == "m1 m3 m5"


def test_etcd_begins_with_the_third_machine():
    state = World(1, 2, 3).state
    state = replace(state, etcd=State().etcd)
    assert election_rules.is_due(state) and not election_rules.is_due(
        change_machine(state, "m3", arrived=False)
    )


def test_an_unreachable_machine_keeps_its_etcd_member_until_it_is_removed():
    world = World(1, 2, 3, 3)
    world.settle()
    world.silent.add("m3")
    assert world.settle() == "m1 m2 m3"
    world.change("m3", removed=True)
    assert world.settle() == "m1 m2 m4"


def test_an_unreachable_machine_gets_no_etcd_member():
    world = World(1, 2, 3, 2)
    world.silent.add("m3")
    assert world.settle() == "m1 m2 m4"


def test_the_etcd_cluster_shrinks_to_one_machine_and_grows_again():
    world = World(1, 2, 3)
    world.settle()
    world.change("m1", leaving=True)
    assert world.settle() == "m2 m3"
    world.change("m2", leaving=True)
    assert world.settle() == "m3"
    world.join(1)
    world.change("m3", leaving=True)
    assert world.settle() == "m4"
