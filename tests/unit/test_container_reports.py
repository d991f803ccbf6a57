"""What a machine's container tells Kubernetes: whether it is ready, and the lines of its log."""

from deploy.container.readiness import is_spread, obstacles
from deploy.container.reporting import LogFollower, password_notice
from proto import status_pb2 as pb
from runtime.data_directory import DataDirectory


def _status(machines="112233"):
    status = pb.ClusterStatus(control_plane="running", writer="db1")
    writer = status.instances.add(id="db1").report
    writer.serves = True
    for number, machine in enumerate(machines, 1):
        status.processes.add(id=f"s{number}", role="storage", machine=f"m{machine}")
        status.segments.add(node=f"s{number}", state="ok")
        writer.node.add(node=f"s{number}")
    return status


def test_a_pod_is_ready_only_when_the_writer_can_use_its_copies():
    status = _status()
    status.instances[0].report.node[2].disconnected = True
    status.segments[4].state = "behind"
    assert [list(obstacles(status, machine)) for machine in ("m1", "m2", "m3", "m4")] == [
        [],
        ["no writer is connected to s3"],
        ["pg0 on s5 is behind"],
        ["m4 has no copies yet"],
    ]
    status.instances[0].report.serves = False
    assert list(obstacles(status, "m1"))
    status.paused = True
    assert not list(obstacles(status, "m1")), "a client must be able to resume the cluster"


def test_copies_are_spread_once_no_machine_has_a_write_quorum():
    assert [is_spread(_status(each)) for each in ("", "111111", "112211", "112233")] == [False] * 3 + [True]


def test_new_errors_and_failovers_are_printed_once(tmp_path):
    engine, control = tmp_path / "db1/log/postgresql.log", tmp_path / "control/log/control.log"
    for file in (engine, control):
        file.parent.mkdir(parents=True)
    engine.write_text("ERROR:  of the last run\n")
    follower = LogFollower(DataDirectory(tmp_path))
    control.write_text('{"event": "writer.serves"}\n{"event": "backup.step"}\n[]\n')
    with engine.open("a") as log:
        log.write("LOG:  checkpoint\nERROR:  no table\nSTATEMENT:  secret\nFATAL:  not com")
    assert list(follower.new_lines()) == ['control: {"event": "writer.serves"}', "db1: ERROR:  no table"]
    with engine.open("a") as log:
        log.write("plete\n")
    assert list(follower.new_lines()) == ["db1: FATAL:  not complete"]
    engine.write_text("PANIC:  rotated\n")
    assert list(follower.new_lines()) == ["db1: PANIC:  rotated"]


def test_a_changed_secret_is_reported_without_its_password(tmp_path):
    folder, secret = DataDirectory(tmp_path), tmp_path / "secret"
    secret.write_text("first")
    assert password_notice(folder, secret) == ""
    folder.password_file.write_text("first\n")
    assert password_notice(folder, secret) == ""
    secret.write_text("second")
    notice = password_notice(folder, secret)
    assert f"--password-file {secret}" in notice and "second" not in notice
