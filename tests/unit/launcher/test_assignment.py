"""How a machine applies the control plane's assignment."""

import json
from dataclasses import replace

from cluster.deployment_spec import DeploymentSpec, MachineSpec, Stage
from cluster.processes import DesiredState
from launcher.assignment import processes_to_stop, with_assignment
from launcher.command_lines import command_line
from proto import machines_pb2 as pb
from runtime.data_directory import DataDirectory
from sixfold.local.layout import cluster_spec

FOUNDING = replace(cluster_spec(), machine=MachineSpec("m1", "az1", "10.0.0.1", Stage.FOUNDING, True))


def _assignment(**ports: int) -> pb.ReportReply:
    roles = {"s": "storage", "d": "instance"}
    assignment = pb.ReportReply(settings=pb.Settings(name="main", base_port=5440))
    for id, port in ports.items():
        assignment.process.add(id=id, role=roles.get(id[0], id), address=f"10.0.0.1:{port}", wanted="running")
    return assignment


def test_the_first_assignment_moves_all_but_the_api_off_loopback() -> None:
    after = with_assignment(FOUNDING, _assignment(control=5450, s1=5451, api=5457))
    assert [each.address for each in after.processes] == ["10.0.0.1:5450", "10.0.0.1:5451", "127.0.0.1:5457"]
    assert after.machine.stage is Stage.MEMBER and "control" not in processes_to_stop(FOUNDING, after)


def test_only_removed_stopped_or_moved_processes_are_stopped() -> None:
    before = with_assignment(FOUNDING, _assignment(s1=5451, s2=5452, s3=5453, s4=5454, db1=5482))
    assignment = _assignment(s1=5451, s2=5490, s4=5454, db1=5482)
    assignment.process[2].wanted, assignment.process[3].wanted = "killed", "stopped"
    assert processes_to_stop(before, with_assignment(before, assignment)) == ["s2", "s3", "db1"]


def test_an_answer_does_not_undo_the_pause_of_a_control_plane() -> None:
    paused = FOUNDING.with_wanted({"control"}, DesiredState.PAUSED)
    assert with_assignment(paused, _assignment(control=5450)).control.wanted is DesiredState.PAUSED


def test_no_instance_of_a_machine_listens_on_loopback(tmp_path) -> None:
    spec = with_assignment(FOUNDING, _assignment(db1=5482))
    words = command_line(DataDirectory(tmp_path), spec, spec.process("db1"))
    assert "--endpoint" not in words and "--keep-password" in words and "--tls" in words


def test_a_machine_without_a_control_plane_is_stored() -> None:
    spec = with_assignment(FOUNDING, _assignment(s1=5451))
    assert DeploymentSpec.from_json(spec.to_json()) == spec


def test_format_5_is_a_cluster_on_loopback() -> None:
    stored = {**json.loads(cluster_spec().to_json()), "format": 5}
    del stored["machine"]
    assert DeploymentSpec.from_json(json.dumps(stored)) == cluster_spec()
