"""The steps of a rotation, and what keeps it from starting or continuing."""

from dataclasses import replace

import pytest

from control_plane.machines import rotation_rules as rules
from control_plane.metadata.encoding import encode_changes
from control_plane.pki.certificate_authority import trusted_cas, trusted_etcd_cas
from control_plane.state.models.etcd import EtcdCluster
from control_plane.state.models.machines import Machine
from control_plane.state.models.pki import Pki, Rotation, RotationStep
from control_plane.state.state import State
from volume.errors import InvalidRequest

_ALL = ["m1", "m2", "m3"]
_STATE = State(
    machines=tuple(Machine(name, "az1", name, 0) for name in _ALL),
    pki=Pki("old ", "old key"),
    etcd=EtcdCluster(authority="OLD ", authority_key="OLD KEY"),
)
_CAS = Rotation(
    RotationStep.TRUST, authority="new ", key="new key", etcd_authority="NEW ", etcd_key="NEW KEY"
)
_PASSWORDS = Rotation(RotationStep.PASSWORDS, password="p", replica_password="r")


def _confirmed_by(state, names):
    step = rules.step_id(state)
    for name in names:
        state = rules.confirm(state, name, step)
    return state


def test_every_machine_confirms_each_step_in_turn():
    state, seen = rules.start(_STATE, _CAS, _ALL), []
    while state.rotation:
        seen.append((trusted_cas(state), trusted_etcd_cas(state), state.pki.key))
        state = _confirmed_by(state, _ALL[:2])
        assert rules.confirm(state, "m3", "an earlier step") is state
        assert rules.in_turn(state, _ALL) == ["m3"] and rules.in_turn(state, _ALL[1:]) == []
        before, state = state, _confirmed_by(state, ["m3"])
    assert seen == [
        ("old new ", "OLD NEW ", "old key"),
        ("new old ", "NEW OLD ", "new key"),
        ("new ", "NEW ", "new key"),
    ]
    assert state.etcd.authority_key == "NEW KEY"
    assert encode_changes(before, state) == {"rotation": None}


def test_a_prepared_rotation_continues_with_the_same_ca():
    state = _confirmed_by(rules.start(_STATE, replace(_CAS, pauses=True), _ALL), _ALL)
    assert state.rotation.step is RotationStep.TRUST
    state = rules.start(state, replace(_CAS, authority="other "), [])
    assert trusted_cas(rules.confirm(state, "m1", "")) == "new old "


def test_removing_a_lost_machine_completes_the_step():
    state = _confirmed_by(rules.start(_STATE, _PASSWORDS, _ALL), _ALL[:2])
    state = replace(state, machines=(*state.machines[:2], replace(state.machines[2], removed=True)))
    assert rules.confirm(state, "m1", "").rotation is None


@pytest.mark.parametrize(
    ("state", "reporting", "reason"),
    [
        (_STATE, _ALL[:2], "m3 is unreachable"),
        (replace(_STATE, rotation=_PASSWORDS), _ALL, "sixfold security rotate-passwords"),
    ],
)
def test_a_rotation_is_refused(state, reporting, reason):
    with pytest.raises(InvalidRequest, match=reason):
        rules.start(state, _CAS, reporting)
