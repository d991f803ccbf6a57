"""A start that fails leaves the saved options as they were."""

import socket
from dataclasses import replace

import pytest

from clients.deployment.readiness import StartDeadline
from cluster.deployment_spec import MachineSpec
from cluster.engine import EngineName
from cluster.errors import CommandFailed
from db_instance.config import parse_arguments
from launcher.command_lines import command_line
from proto import status_pb2 as pb
from runtime.data_directory import DataDirectory
from sixfold.local.rollback import OptionRollback
from sixfold.local.settings import Settings, newer_mysql, prepare
from sixfold.local.starting import start
from tests.harness.ports import free_ports
from volume.limits import LOCAL_CACHE_AUTO
from volume_client.local.files import make_private_directory

_SAVED = Settings(base_port=7000, engine=EngineName.MYSQL, engine_settings=("a=1", "b=2"), mysql="/old")
_NEW = Settings(
    base_port=8000, engine_settings=("b=", "c=3"), mysql="/new", local_cache_mib=5, api="[::1]:80"
)


def _fail_after_start(folder, settings, **options):
    rollback = OptionRollback(folder, settings, **options)
    with pytest.raises(CommandFailed) as raised, rollback.on_failure():
        prepare(folder, settings)
        rollback.has_started = True
        raise CommandFailed("db1 did not start")
    return str(raised.value)


@pytest.mark.parametrize("exists", [False, True])
def test_a_port_that_is_in_use_is_not_saved(tmp_path, exists):
    folder, port = DataDirectory(tmp_path), free_ports(50)
    before = prepare(folder, Settings(base_port=7000)) if exists else None
    with socket.create_server(("127.0.0.1", port)), pytest.raises(CommandFailed, match="in use"):
        start(folder, Settings(base_port=port, readers=2))
    assert (folder.load() if folder.exists() else None) == before


def test_every_option_is_undone(tmp_path):
    folder = DataDirectory(tmp_path)
    before = prepare(folder, _SAVED)
    assert _fail_after_start(folder, _NEW) == "db1 did not start. The new options were not saved."
    assert folder.load() == before
    assert _fail_after_start(folder, Settings()) == "db1 did not start"


def test_newer_mysql_binaries_stay_because_the_data_may_need_them(tmp_path):
    folder = DataDirectory(tmp_path)
    before = prepare(folder, _SAVED)
    assert "--mysql was saved" in _fail_after_start(folder, _NEW, upgrades_mysql=True)
    assert folder.load() == replace(before, mysql="/new", settings=("a=1",))


def test_writers_that_the_metadata_may_know_stay(tmp_path):
    folder = DataDirectory(tmp_path)
    prepare(folder, _SAVED)
    assert "writers" in _fail_after_start(folder, Settings(writers=3, engine_settings=("c=3",)))
    assert (len(folder.load().group_addresses), folder.load().settings) == (3, ("a=1", "b=2"))


def test_a_machine_sends_the_earlier_settings_to_the_control_plane_again(tmp_path):
    folder = DataDirectory(tmp_path)
    folder.save(before := replace(prepare(folder, _SAVED), machine=MachineSpec("m2", "az2", "127.0.0.1")))
    rollback = OptionRollback(folder, Settings(engine_settings=("c=3",)))
    folder.save(replace(before, settings=("c=3",)))
    rollback.has_started = True
    rollback.undo()
    assert folder.load() == before.with_machine(has_new_settings=True)


def test_a_new_database_that_may_have_served_is_kept(tmp_path):
    folder = DataDirectory(tmp_path)
    _fail_after_start(folder, _SAVED)
    assert (folder.load().mysql, folder.load().settings) == ("/old", ())


@pytest.mark.parametrize(("new", "expected"), [("10.0.1", "10.0.1"), ("9.6.7", ""), ("8.4.9", "")])
def test_only_a_later_release_series_is_a_one_way_upgrade(tmp_path, new, expected):
    for version in ("9.6.0", new):
        (tmp_path / version).mkdir()
        (tmp_path / version / "mysqld").write_text(f"#!/bin/sh\necho mysqld  Ver {version} for Linux")
        (tmp_path / version / "mysqld").chmod(0o755)
    folder = DataDirectory(tmp_path)
    prepare(folder, Settings(mysql=str(tmp_path / "9.6.0")))
    assert newer_mysql(folder, Settings(mysql=str(tmp_path / new))) == expected


def test_the_time_limit_does_not_run_during_an_upgrade(monkeypatch, capsys):
    now_s = 0.0
    monkeypatch.setattr("time.monotonic", lambda: now_s)
    deadline, instance = StartDeadline(180), pb.Instance(id="db1")
    instance.report.upgrade.snapshot = "main-before"
    for now_s in (100.0, 5000.0):  # noqa: B007
        deadline.watch([instance])
        assert not deadline.has_passed
    assert capsys.readouterr().err.count("main-before") == 1
    now_s += 181
    deadline.watch([pb.Instance(id="db1")])
    assert deadline.has_passed


def test_instances_get_the_cache_directory_and_the_read_zones_until_they_are_removed(tmp_path):
    folder, removed = DataDirectory(tmp_path / "data"), Settings(cache_dir="", read_zones="")

    def config_after(settings):
        spec = prepare(folder, settings)
        return parse_arguments(command_line(folder, spec, spec.process("db1"))[4:])

    prepare(folder, Settings(cache_dir=str(tmp_path / "fast"), read_zones="all"))
    _fail_after_start(folder, removed)
    config = config_after(Settings())
    assert (config.pages_dir.parent, config.read_zones) == (tmp_path / "fast", "all")
    make_private_directory(config.pages_dir)
    config.pages_dir.chmod(0o777)
    with pytest.raises(PermissionError, match="another user"):
        make_private_directory(config.pages_dir)
    config = config_after(removed)
    assert (config.pages_dir, config.read_zones) == (folder.data_dir("db1"), "auto")
    assert not list((tmp_path / "fast").iterdir())


def test_auto_removes_the_saved_size_of_the_local_cache_unless_the_start_fails(tmp_path):
    folder, auto = DataDirectory(tmp_path), Settings(local_cache_mib=LOCAL_CACHE_AUTO)
    prepare(folder, Settings(local_cache_mib=5))
    _fail_after_start(folder, auto)
    assert folder.load().local_cache_mib == 5
    assert prepare(folder, auto).local_cache_mib is None
