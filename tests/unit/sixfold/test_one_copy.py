"""What `up --copies 1` stores, refuses and shows, without processes."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from cluster.deployment_spec import DataDirectoryError, DeploymentSpec
from cluster.engine import EngineName
from cluster.errors import CommandFailed
from control_plane.bootstrap import adopt
from control_plane.machines.join_rules import found
from control_plane.metadata.encoding import decode, encode_changes
from control_plane.state import rules
from control_plane.state.models.core import NodeId
from control_plane.state.models.machines import Machine
from control_plane.state.state import State
from control_plane.volumes.placement_rules import place
from proto.status_pb2 import ClusterStatus, LostGroup
from runtime.data_directory import DataDirectory
from sixfold.display.status_warnings import warnings
from sixfold.local.settings import Settings, check_copies, new_spec, prepare
from volume.errors import InvalidRequest, QuorumLost

_ONE, _SIX = (new_spec(EngineName.POSTGRES, Settings(copies=each)) for each in (1, None))
_S1 = NodeId("s1")


def test_one_copy_has_one_storage_node_and_readers_in_other_zones(tmp_path: Path) -> None:
    folder = DataDirectory(tmp_path)
    spec = prepare(folder, Settings(copies=1, readers=2))
    assert [each.id for each in spec.of_role("storage")] == ["s1"]
    assert [each.az for each in spec.instances] == ["az1", "az2", "az3"]
    assert prepare(folder, Settings()) == spec == folder.load()


def test_the_number_of_copies_is_stored_and_checked() -> None:
    one, six = (json.loads(each.to_json()) for each in (_ONE, _SIX))
    assert (one["copies"], six.pop("copies")) == (1, 6)
    assert DeploymentSpec.from_json(json.dumps(six | {"format": 6})) == _SIX
    with pytest.raises(DataDirectoryError, match="corrupt"):
        DeploymentSpec.from_json(json.dumps(one | {"copies": 2}))


@pytest.mark.parametrize(("spec", "other"), [(_ONE, _SIX), (_SIX, _ONE)])
def test_up_never_changes_the_number_of_copies(
    tmp_path: Path, spec: DeploymentSpec, other: DeploymentSpec
) -> None:
    (folder := DataDirectory(tmp_path)).save(spec)
    check_copies(folder, Settings())
    check_copies(folder, Settings(copies=spec.copies))
    with pytest.raises(CommandFailed, match=f"nodes set .*--copies {other.copies}"):
        check_copies(folder, Settings(copies=other.copies))
    stored = encode_changes(State(), adopt(State(), spec))
    assert ("copies" in stored) == (spec is _ONE)
    state = decode({key: value for key, value in stored.items() if value})
    assert adopt(state, spec).copies == spec.copies
    assert adopt(state, replace(spec, copies=other.copies)).copies == spec.copies


def test_a_second_node_or_machine_is_refused(tmp_path: Path) -> None:
    folder, state = DataDirectory(tmp_path), adopt(State(), _ONE)
    with pytest.raises(CommandFailed, match="omit either --copies or --listen"):
        check_copies(folder, Settings(copies=1, listen="10.0.0.1"))
    folder.save(_ONE)
    for change in (
        lambda: check_copies(folder, Settings(listen="10.0.0.1")),
        lambda: found(state, Machine("m1", "az1", "10.0.0.1", 5440), state.shared),
        lambda: rules.set_draining(state, _S1, True),
        lambda: rules.remove_node(state, _S1),
    ):
        with pytest.raises((CommandFailed, InvalidRequest), match="nodes set --copies 3"):
            change()


def test_a_lack_of_nodes_never_reduces_six_copies_to_one() -> None:
    nodes = adopt(State(), _ONE).nodes
    assert [each.slots for each in place(nodes, {}, {_S1}, 1)] == [(0, 1, 2, 3, 4, 5)]
    with pytest.raises(QuorumLost):
        place(nodes, {}, {_S1}, 6)


def test_the_status_says_that_nothing_can_repair_the_data() -> None:
    lost = [LostGroup(group=2, needed=1)]
    one, six, older = (
        " ".join(each.plain for each in warnings(ClusterStatus(copies=copies, without_read_quorum=lost)))
        for copies in (1, 6, None)
    )
    assert "Nothing can repair" in one and "only copy of pg2" in one and "accept-loss" not in one
    assert six == older and "Nothing can repair" not in six and "accept-loss" in six
