"""The volumes of 0.1.0's Compose layout, which had a container for each process, open as one data directory."""

import os
import shutil
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import psycopg
import pytest

from runtime.data_directory import DataDirectory
from tests.harness.old_releases import build_c_modules, is_in_history, source_of
from tests.harness.own_network import own_network_or_skip
from tests.harness.real_cluster import Cluster
from tests.harness.stored import unpack
from tests.harness.waiting import wait_until

_RELEASE = "e2f391ba"
"""The last one with that layout."""
_NODES = {f"s{n}": (f"az{(n + 1) // 2}", f"127.28.1.{n}") for n in range(1, 7)}
_CONTROL, _DB1, _MACHINE = "127.28.0.10", "127.28.1.11", "127.28.1.20"

pytestmark = [
    pytest.mark.timeout(400),
    pytest.mark.skipif(not is_in_history(_RELEASE), reason="needs the git history"),
]


def _execute(host: str, port: int, statement: str) -> None:
    def connect() -> psycopg.Connection | None:
        with suppress(psycopg.OperationalError):
            login = {"user": "sixfold", "password": "swordfish", "dbname": "main"}
            return psycopg.connect(
                host=host, port=port, autocommit=True, target_session_attrs="read-write", **login
            )

    with wait_until(connect, f"a writer at {host}", 180) as connection:
        connection.execute(statement)


def _write_volumes(volumes: Path) -> None:
    """Run that release's processes as its Compose file does, and leave a table in `main` and one in a clone."""
    code, password = source_of(_RELEASE, volumes), volumes / "password"
    build_c_modules(code)
    password.write_text("swordfish\n")
    control, login = ("--control", f"{_CONTROL}:5450"), ("--password-file", str(password))
    old = {"cwd": code, "env": {**os.environ, "PYTHONPATH": str(code)}}

    with ExitStack() as stack:

        def start(module: str, id: str, *options: str) -> None:
            words = [sys.executable, "-m", module, "--id", id, "--dir", str(volumes / id), *options]
            stack.callback(stack.enter_context(subprocess.Popen(words, **old)).terminate)

        def ports(host: str, port: int) -> tuple[str, ...]:
            return "--listen", f"{host}:{port}", "--metrics", f"{host}:5470"

        for id, (az, host) in _NODES.items():
            start("storage_node", id, "--az", az, *ports(host, 5451))
        members = [f"--node={id},{az},{host}:5451" for id, (az, host) in _NODES.items()]
        members += [f"--instance=db1,az1,{_DB1}:5460,{_DB1}:5440", "--reader-endpoint=127.28.0.11:5441"]
        start("control_plane", "control", *ports(_CONTROL, 5450), *members)
        start(
            "db_instance", "db1", "--az", "az1", *control, *ports(_DB1, 5460), "--sql", f"{_DB1}:5440", *login
        )
        start("launcher", "machine1", "--az", "az1", "--host", _MACHINE, *control, "--", *login)
        _execute(_DB1, 5440, "CREATE TABLE t AS SELECT 7 AS n")
        subprocess.run([sys.executable, "-m", "sixfold", "clone", "dev", *control], check=True, **old)
        _execute(_MACHINE, 5500, "UPDATE t SET n = 42")


def _convert(folder: Path) -> subprocess.CompletedProcess[str]:
    words = [sys.executable, "-m", "sixfold.local.compose_volumes", str(folder)]
    return subprocess.run(words, capture_output=True, text=True)


@pytest.mark.nightly
def test_the_volumes_open_with_their_clone(tmp_path: Path) -> None:
    with own_network_or_skip(), ExitStack() as stack:
        cluster = Cluster(tmp_path)
        (volumes := tmp_path / "volumes").mkdir()
        _write_volumes(volumes)
        (folder := cluster.folder.path).mkdir()
        shutil.copy(volumes / "password", folder)
        for name in ("control", *_NODES):
            assert f"copy the volume of {name} " in _convert(folder).stderr
            subprocess.run(["cp", "-a", volumes / name, folder], check=True)
        assert _convert(folder).returncode == 0
        assert "already a data directory" in _convert(folder).stderr

        stack.callback(cluster.down)
        cluster.up()
        for name, number in (("main", 7), ("dev", 42)):
            assert f" {number}\n" in cluster.must("sql", "--cluster", name, "SELECT n FROM t")
        cluster.must("sql", "--cluster", "dev", "UPDATE t SET n = 43")
        cluster.must("clone", "again", "--cluster", "dev")
        assert " 43\n" in cluster.must("sql", "--cluster", "again", "SELECT n FROM t")
        wait_until(lambda: {it["state"] for it in cluster.status()["segments"]} == {"ok"}, "six copies")


@pytest.mark.long
def test_the_metadata_of_0_1_0_gets_every_process(tmp_path: Path) -> None:
    unpack(Path(__file__).parents[1] / "stored" / "018d316.tar.xz", tmp_path)
    before = (folder := DataDirectory(tmp_path / "stored")).load()
    folder.spec_file.unlink()
    assert _convert(folder.path).returncode == 0
    assert {(it.id, it.az, it.cluster, it.address, it.sql) for it in before.processes} <= {
        (it.id, it.az, it.cluster, it.address, it.sql) for it in folder.load().processes
    }
