"""Causes the failure of each runbook in docs/operate/runbooks.md, and runs the commands of that page."""

import json
import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest

from runtime.programs import POSTGRES
from sixfold.temporary.commands import SIXFOLD
from tests.harness.hosts import hosts, needs_root, poll_until
from tests.harness.joining import grow, is_settled
from tests.harness.real_cluster import Cluster
from volume.limits import GIB, MIB, RESERVE_BYTES

pytestmark = pytest.mark.long

_PAGE = (Path(__file__).parents[2] / "docs/operate/runbooks.md").read_text()
_CREATE = "CREATE TABLE t AS SELECT 'before' AS word"
_CHECK = "INSERT INTO t VALUES ('after'); SELECT string_agg(word, '+') FROM t"


def _script(heading: str, replacements: dict[str, str], block: int = 0) -> list[str]:
    """Return the command line that runs a code block of the page."""
    section = _PAGE.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    text = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[block]
    for old, new in replacements.items():
        assert old in text
        text = text.replace(old, new)
    return ["bash", "-ec", f'sixfold() {{ {shlex.join(SIXFOLD)} "$@"; }}\n{text}']


def _run(words: list[str], cwd: Path, **variables: object) -> str:
    env = {name: value for name, value in os.environ.items() if not name.startswith("SIXFOLD_")}
    env["PATH"] = f"{POSTGRES.installed / 'bin'}:{env['PATH']}"
    env |= {name: str(value) for name, value in variables.items()}
    done = subprocess.run(words, cwd=cwd, env=env, input="", capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    (tmp_path / "first").mkdir()
    made = Cluster(tmp_path / "first")
    yield made
    made.down()


@pytest.fixture
def other(tmp_path: Path) -> Iterator[Cluster]:
    (tmp_path / "second").mkdir()
    made = Cluster(tmp_path / "second")
    yield made
    made.down()


@needs_root
def test_a_lost_machine(tmp_path):
    with hosts(3, tmp_path / "logs") as (a, b, c):
        grow([a, b, c])
        poll_until(lambda: len(b.status()["metadata"]["members"]) == 3, "three control planes")
        b.must("sql", _CREATE)
        a.kill()
        shutil.rmtree(a.folder)
        poll_until(lambda: b.status().get("control_plane") == "running", "a leader")

        printed = _run(b.inside(*_script("A lost machine", {})), b.home)
        token = re.search(r"SIXFOLD_TOKEN=(\S+)", printed)[1]
        for name, given, problem in (
            ("m2", token, "not lost"),
            ("m1", b.must("machines", "invite"), "access token"),
        ):
            assert problem in a.run("machines", "join", b.address, "--replace", name, stdin=given).stderr
        _run(a.inside(*_script("A lost machine", {"10.0.0.2": b.address}, 1)), a.home, SIXFOLD_TOKEN=token)
        poll_until(lambda: is_settled(b, 3), "the copies to be rebuilt")
        assert {each["az"] for each in b.status()["machines"]} == {"az1", "az2", "az3"}
        assert "before+after" in a.must("sql", _CHECK)


def test_a_lost_quorum(cluster, tmp_path):
    cluster.up()
    cluster.must("sql", _CREATE)
    cluster.until(cluster.all_copies_are_alike)
    for node in ("s1", "s2", "s3", "s4"):
        cluster.kill(node)
        shutil.rmtree(cluster.folder.data_dir(node))
    poll_until(lambda: cluster.status()["without_read_quorum"], "the lost quorum")
    _run(_script("A lost quorum", {}), tmp_path, SIXFOLD_DIR=cluster.folder.path)
    cluster.until(cluster.answers)
    assert "before+after" in cluster.must("sql", _CHECK)


def test_a_total_loss(cluster, other, tmp_path):
    url = str(tmp_path / "backup")
    cluster.up()
    cluster.must("sql", _CREATE)
    cluster.must("backups", "enable", url, "--wait")
    cluster.kill_everything()
    changes = {"s3://bucket/shop": url, " main\n": f" main --base-port {other.port}\n"}
    assert "Took over the backup" in _run(
        _script("A total loss", changes), tmp_path, SIXFOLD_DIR=other.folder.path
    )
    assert "before+after" in other.must("sql", _CHECK)
    assert json.loads(other.must("backups", "show", "--json", "--wait"))["snapshot_schedule"]["monthly"] == 12


def test_a_lost_region(cluster, other, tmp_path):
    url = str(tmp_path / "backup")
    cluster.up()
    cluster.must("sql", _CREATE)
    cluster.must("backups", "enable", url, "--wait")
    other.must(
        "regions",
        "follow",
        f"127.0.0.1:{cluster.port}",
        "--from",
        url,
        "--base-port",
        str(other.port),
        "--name",
        "west",
    )
    cluster.kill_everything()
    _run(_script("A lost region", {"s3://bucket/shop": url}), tmp_path, SIXFOLD_DIR=other.folder.path)
    assert "before+after" in other.must("sql", _CHECK)


@needs_root
def test_a_full_disk(cluster, tmp_path):
    def add_rows(table):
        try:
            session.execute(f"INSERT INTO {table} SELECT md5(random()::text) FROM generate_series(1, 100000)")
        except psycopg.errors.DiskFull:
            return False
        return True

    with ExitStack() as stack:
        (disk := cluster.folder.path).mkdir(parents=True, exist_ok=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={8 * GIB}", "disk", disk], check=True)
        stack.callback(subprocess.run, ["umount", "--lazy", disk])
        stack.callback(cluster.down)
        cluster.up()
        session = stack.enter_context(
            psycopg.connect(f"postgresql://sixfold@127.0.0.1:{cluster.port}/main", autocommit=True)
        )
        session.execute(_CREATE)
        cluster.must("clone", "last-month")
        cluster.must(
            "sql",
            "--cluster",
            "last-month",
            "CREATE TABLE old AS SELECT md5(n::text) FROM generate_series(1, 1000000) n",
        )
        found = os.statvfs(disk)
        size = (found.f_blocks - found.f_bfree) * found.f_frsize + RESERVE_BYTES - 16 * MIB
        subprocess.run(["mount", "-o", f"remount,size={size}", disk], check=True)
        poll_until(lambda: not add_rows("t"), "a full disk", interval_s=0.1)
        _run(_script("A full disk", {}), tmp_path, SIXFOLD_DIR=disk)
        poll_until(lambda: add_rows("t"), "free space")


def test_a_lost_key(cluster, other, tmp_path):
    cluster.up("--master-key-file", str(tmp_path / "old.key"))
    cluster.must("sql", _CREATE)
    (tmp_path / "old.key").unlink()
    changes = {"5440": str(cluster.port), "6440": str(other.port), "--dir new": f"--dir {other.folder.path}"}
    _run(_script("A lost key", changes | {"s3://bucket/shop": str(tmp_path / "backup")}), tmp_path)
    assert "before+after" in other.must("sql", _CHECK) and other.status()["backup"]["master_key"]
