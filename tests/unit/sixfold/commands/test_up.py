"""The decisions of `sixfold up` that need no process."""

import signal
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from clients.deployment.readiness import last_lines, readiness_problem
from cluster.deployment_spec import AGENT, Stage
from cluster.engine import EngineName, Login
from cluster.errors import CommandFailed
from cluster.processes import DesiredState
from launcher.command_lines import agent_command_line
from proto.status_pb2 import ClusterStatus, Process
from runtime import pids
from runtime.data_directory import DataDirectory
from sixfold.local import machine_up, startup_wait
from sixfold.local.launch import memory_warnings, next_steps, run
from sixfold.local.layout import cluster_spec, next_storage
from sixfold.local.settings import Settings, check_engines, prepare
from tests.harness.idle_process import idle_process
from tests.harness.ports import free_ports


def test_a_machine_with_less_than_2_gb_gets_a_warning() -> None:
    (warning,) = memory_warnings(1 << 30)
    assert "only 1.0 GiB of memory" in warning and "at least 2 GB" in warning
    assert not memory_warnings(1900 << 20)


def test_a_new_cluster_has_the_defaults(tmp_path: Path) -> None:
    folder = DataDirectory(tmp_path / "new" / "cluster")
    assert prepare(folder, Settings()) == cluster_spec() == folder.load()


def test_an_existing_deployment_keeps_its_settings_and_starts_every_process(tmp_path: Path) -> None:
    folder = DataDirectory(tmp_path)
    made = prepare(folder, Settings(1 << 20, 7000, "/opt/pg", ("work_mem=8MB",)))
    folder.change(lambda spec: spec.with_wanted({"s1", "db1"}, DesiredState.KILLED))
    assert prepare(folder, Settings()) == made


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        (Settings(engine_settings=("work_memm = 1MB",)), "unrecognized configuration parameter"),
        (Settings(postgres="/nowhere"), "--postgres /nowhere"),
        (Settings(mysql="/nowhere"), "--mysql /nowhere"),
        (Settings(engine=EngineName.MYSQL, engine_settings=("work_mem=1",)), "unknown variable"),
    ],
)
def test_a_setting_that_the_engine_would_reject_is_not_stored(
    tmp_path: Path, settings: Settings, message: str
) -> None:
    with pytest.raises(CommandFailed, match=message):
        check_engines(DataDirectory(tmp_path), settings)


def test_ports_binaries_and_settings_may_change_between_two_starts(tmp_path: Path) -> None:
    folder = DataDirectory(tmp_path)
    prepare(folder, Settings(1 << 20, 7000, None, ("work_mem=8MB", "jit=off")))
    changed = prepare(folder, Settings(None, 8000, "/opt/pg", ("Work_Mem = 9MB",)))
    assert changed == replace(
        cluster_spec(8000, 1 << 20), postgres="/opt/pg", settings=("Work_Mem = 9MB", "jit=off")
    )
    assert prepare(folder, Settings(engine_settings=("work_mem=",))).settings == ("jit=off",)


def test_ports_do_not_change_while_processes_run(tmp_path: Path) -> None:
    """The control plane has crashed, and the other processes continue to serve."""
    folder = DataDirectory(tmp_path)
    made = prepare(folder, Settings(1 << 20, 7000))
    with idle_process("--id", "s1", "--dir", str(folder.data_dir("s1"))) as pid:
        pids.write_pid(folder, "s1", pid)
        with pytest.raises(
            CommandFailed, match="while s1 is running with base port 7000: run `sixfold down` first"
        ):
            prepare(folder, Settings(None, 8000))
        assert prepare(folder, Settings(None, 7000)) == made
    assert prepare(folder, Settings(None, 8000)).base_port == 8000


def test_a_node_that_was_added_stays_and_so_do_options(tmp_path: Path) -> None:
    folder = DataDirectory(tmp_path)
    made = prepare(folder, Settings(1 << 20, 7000))
    seventh = next_storage(made, "az1")
    patient = ("--replace-after", "4")
    processes = [
        replace(each, options=patient if each.role == "control" else each.options) for each in made.processes
    ]
    folder.save(replace(made, processes=(*processes, seventh)))
    again = prepare(folder, Settings(None, 8000))
    assert again.process("s7").address == seventh.address.replace("704", "804")
    assert again.control.options == patient


@pytest.mark.parametrize(
    ("role", "state", "own_state", "expected"),
    [
        ("storage", "running", None, ""),
        ("storage", "crashed", None, "crashed"),
        ("instance", "running", "ok", ""),
        ("instance", "running", "read-only: 3 of 6", "read-only: 3 of 6"),
        ("instance", "running", "opening: 2 of 6", "opening: 2 of 6"),
        ("instance", "running", None, "unknown"),
        ("instance", "starting", "ok", "starting"),
    ],
)
def test_when_a_process_can_be_used(role: str, state: str, own_state: str | None, expected: str) -> None:
    instances = [] if own_state is None else [{"id": "p", "state": own_state}]
    process: dict[str, Any] = {"id": "p", "role": role, "state": state}
    assert readiness_problem(Process(**process), ClusterStatus(instances=instances)) == expected


def test_the_last_lines_of_a_failed_process_are_found(tmp_path: Path) -> None:
    folder = DataDirectory(tmp_path)
    folder.log_file("s1").parent.mkdir(parents=True)
    folder.log_file("s1").write_text("".join(f"event {number}\n" for number in range(100)))
    folder.stderr_file("s1").write_text("it broke\n")
    lines = last_lines(folder, "s1")
    assert lines[-1].strip() == "it broke"
    assert "  event 99" in lines
    assert "  event 9" not in lines
    assert last_lines(folder, "s2") == []


def test_the_suggested_commands_name_the_directory_unless_it_is_the_default(tmp_path: Path) -> None:
    spec = cluster_spec(7000)
    assert any(line.endswith(" down") for line in next_steps(spec, DataDirectory(Path(".sixfold")), Login()))
    elsewhere = next_steps(spec, DataDirectory(tmp_path / "a b"), Login())
    assert elsewhere[0].endswith("psql -h 127.0.0.1 -p 7000 -U sixfold main")
    assert elsewhere[-1].endswith(f" down --dir '{tmp_path}/a b'")


def test_a_machine_that_still_waits_does_not_say_that_sixfold_runs(tmp_path, monkeypatch, capsys) -> None:
    """The machine's process runs, but no control plane responds."""
    folder, base_port = DataDirectory(tmp_path), free_ports(20)
    prepare(folder, Settings(base_port=base_port))
    machine_up.bootstrap(folder, Settings(listen="127.0.0.1"))
    folder.change(lambda spec: spec.with_machine(stage=Stage.MEMBER))
    monkeypatch.setattr(startup_wait, "ALONE_S_MAX", 0)
    monkeypatch.setattr(machine_up, "own_address", str)  # it refuses loopback
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    with idle_process(*agent_command_line(folder, folder.load())[-4:]) as pid:
        pids.write_pid(folder, AGENT, pid)
        run(tmp_path, Settings(), detach=True)
    printed = capsys.readouterr().out
    assert (
        "m1 is not ready: it is still waiting for a reachable control plane" in printed
        and "Sixfold is running" not in printed
    )
