import json
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from cluster.deployment_spec import DataDirectoryError, DeploymentSpec
from cluster.engine import EngineName
from cluster.processes import DesiredState
from launcher.command_lines import command_line
from launcher.local_instances import next_instance
from runtime.data_directory import DataDirectory
from sixfold.local.layout import cluster_spec

SPEC = cluster_spec(7000, 1 << 20)


def test_a_spec_survives_its_file(tmp_path: Path) -> None:
    folder = DataDirectory(tmp_path)
    folder.save(SPEC)
    folder.change(lambda spec: spec.with_wanted({"s1", "s2"}, DesiredState.PAUSED))
    assert folder.load() == SPEC.with_wanted({"s1", "s2"}, DesiredState.PAUSED)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "{}",
        "[]",
        SPEC.to_json()[:-20],
        SPEC.to_json().replace('"format": 7', '"format": 1'),
        SPEC.to_json().replace('"running"', '"flying"'),
        SPEC.to_json().replace('"metrics"', '"extra"'),
        SPEC.to_json().replace('"role": "storage"', '"role": "storagf"'),
        SPEC.to_json().replace('"role": "control"', '"role": "storage"'),
    ],
)
def test_a_corrupt_spec_is_refused(text: str) -> None:
    with pytest.raises(DataDirectoryError):
        DeploymentSpec.from_json(text)


def test_a_spec_that_is_not_text_is_corrupt(tmp_path: Path) -> None:
    folder = DataDirectory(tmp_path)
    folder.spec_file.write_bytes(SPEC.to_json().encode().replace(b"az1", b"az\xb1"))
    with pytest.raises(DataDirectoryError, match=r"cluster\.json is corrupt"):
        folder.load()


def test_an_unreadable_spec_is_not_reported_as_missing(tmp_path: Path) -> None:
    folder = DataDirectory(tmp_path)
    folder.spec_file.mkdir()
    with pytest.raises(DataDirectoryError, match=r"read .*cluster.json: Is a directory"):
        folder.load()


def test_a_directory_without_a_cluster_says_so(tmp_path: Path) -> None:
    with pytest.raises(DataDirectoryError, match="no deployment in"):
        DataDirectory(tmp_path).load()


@pytest.mark.parametrize(
    ("target", "expected"),
    [("s3", ["s3"]), ("az1", ["s1", "s2", "db1"]), ("control", ["control"]), ("az9", []), ("", [])],
)
def test_a_target_is_a_process_or_a_zone(target: str, expected: list[str]) -> None:
    assert [process.id for process in SPEC.matching(target)] == expected


def test_command_lines(tmp_path: Path) -> None:
    folder = DataDirectory(tmp_path)
    spec = replace(SPEC, postgres="/opt/pg/bin", settings=("work_mem=8MB", "a.b=x y"))
    lines = {each.id: command_line(folder, spec, each)[1:] for each in spec.processes}
    assert lines["s3"] == (
        f"-P -m storage_node --id s3 --dir {tmp_path}/s3 --cluster-key {tmp_path}/cluster-encryption.json"
        " --listen 127.0.0.1:7013 --metrics 127.0.0.1:7033 --az az2"
    ).split(" ")
    assert lines["db1"][:-2] == (
        f"-P -m db_instance --id db1 --dir {tmp_path}/db1 --listen 127.0.0.11:7020 --metrics 127.0.0.11:7040"
        f" --az az1 --control 127.0.0.1:7010 --key-file {tmp_path}/api/credentials --sql 127.0.0.11:7000"
        f" --endpoint 127.0.0.1:7000 --rotated-password-file {tmp_path}/password --volume main"
        " --postgres /opt/pg/bin"
    ).split(" ")
    assert lines["db1"][-2:] == ["--settings-from", f"{tmp_path}/cluster.json"]
    assert lines["control"] == (
        f"-P -m control_plane --id control --dir {tmp_path}/control --cluster-key {tmp_path}/cluster-encryption.json"
        f" --listen 127.0.0.1:7010 --metrics 127.0.0.1:7030 --machine {tmp_path}"
    ).split(" ")
    assert command_line(folder, SPEC, SPEC.control)[0] == sys.executable


def test_format_3_means_postgres() -> None:
    old = json.loads(SPEC.to_json()) | {"format": 3}
    for each in (old, *old["processes"]):
        del each["engine"]
    del old["mysql"]
    assert DeploymentSpec.from_json(json.dumps(old)) == SPEC


def test_settings_go_only_to_instances_of_their_engine(tmp_path: Path) -> None:
    spec = replace(SPEC.with_engine(EngineName.MYSQL), postgres="/pg", mysql="/my", settings=("a=1",))
    spec = spec.with_process(next_instance(spec, "az1", cluster="other", engine=EngineName.POSTGRES))
    for cluster in ("main", "other"):
        spec = spec.with_process(next_instance(spec, "az2", cluster=cluster))
    assert DeploymentSpec.from_json(spec.to_json()) == spec
    lines = [" ".join(command_line(DataDirectory(tmp_path), spec, each)) for each in spec.instances]
    mysql, postgres = (
        f"main --engine mysql --mysql /my --settings-from {tmp_path}/cluster.json",
        "other --postgres /pg",
    )
    assert [line.partition("--volume ")[2] for line in lines] == [mysql, postgres, mysql, postgres]
