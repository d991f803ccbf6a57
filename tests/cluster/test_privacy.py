"""Other users of the machine read no setting and no file, and an encrypted deployment leaves no row on disk."""

import os
import secrets
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

from cluster.engine import EngineName
from tests.harness import engine_processes
from tests.harness.api_client import api_client
from tests.harness.dialects import ERRORS
from tests.harness.plaintext import MARK, places_with_mark
from tests.harness.real_cluster import Cluster

pytestmark = [pytest.mark.long, pytest.mark.parametrize("engine", list(EngineName))]

_OTHER = {"user": 64002, "group": 64002, "extra_groups": [], "cwd": "/"}


@pytest.fixture
def cluster(engine) -> Iterator[Cluster]:
    """Its data directory is in one that every user may enter."""
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o755)
        made = Cluster(Path(folder), engine=engine)
        try:
            yield made
        finally:
            made.down()


def _command_lines_with(text: str) -> set[str]:
    found = set()
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            found.add(file.read_text(errors="replace"))
    return {each for each in found if text in each}


@contextmanager
def _watching_command_lines(text: str) -> Iterator[set[str]]:
    """Also catch the programs that run for a moment, such as the checks of the settings."""
    found, done = set(), threading.Event()

    def watch():
        while not done.wait(0.02):
            found.update(_command_lines_with(text))

    (thread := threading.Thread(target=watch)).start()
    try:
        yield found
    finally:
        done.set()
        thread.join()


def _readable_by_another_user(cluster: Cluster) -> list[Path]:
    """It tries each path, also in the directories that it cannot list."""
    paths = b"".join(bytes(each) + b"\0" for each in cluster.folder.path.rglob("*"))
    assert b"api/log/api.log" in paths
    test = ["xargs", "-0", "sh", "-c", 'for each; do test ! -r "$each" || echo "$each"; done', "sh"]
    return subprocess.check_output(test, input=paths, **_OTHER).splitlines()


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to act as another user")
def test_another_user_reads_no_setting_and_no_file(cluster):
    secret, is_mysql = secrets.token_hex(8), cluster.engine is EngineName.MYSQL
    name, value = (
        ("init_connect", f"DO '{secret} = $a'") if is_mysql else ("archive_command", f"a '{secret}' $b")
    )
    show = (
        f"SELECT @@{name}" if is_mysql else "SELECT reset_val FROM pg_settings WHERE name = 'archive_command'"
    )
    up = [
        sys.executable,
        "-m",
        "sixfold",
        "up",
        "--copies",
        "1",
        "--readers",
        "1",
        "--engine",
        cluster.engine,
    ]
    up += ["--dir", cluster.folder.path, "--base-port", str(cluster.port), "--set", f"{name}={value}"]
    with _watching_command_lines(secret) as seen, subprocess.Popen(up, stdout=subprocess.PIPE) as foreground:
        try:
            assert b"is running" in foreground.stdout.readline()
            if not is_mysql:
                cluster.must("sql", f"ALTER SYSTEM SET {name} = 'overridden by --set'")
            cluster.must("failover")
            with closing(cluster.connect()) as connection:
                assert connection.execute(show).fetchone()[0] == value
            assert not _command_lines_with(secret)
            assert not _readable_by_another_user(cluster)
            for pid in (
                it for each in cluster.pids().values() for it in engine_processes.engine_programs(each)
            ):
                assert subprocess.run(
                    ["cat", f"/proc/{pid}/environ"], capture_output=True, **_OTHER
                ).returncode
        finally:
            cluster.down()
    # The command that the user has typed shows the value until Python has started.
    assert not {each for each in seen if "\0sixfold\0up\0" not in each}

    subprocess.run(["chmod", "-R", "go+rX", cluster.folder.path], check=True)  # as earlier releases left it
    assert _readable_by_another_user(cluster)
    cluster.up()
    assert not _readable_by_another_user(cluster)


def test_the_logs_of_an_encrypted_deployment_are_encrypted_and_readable(cluster):
    folder, is_mysql = cluster.folder.path.parent, cluster.engine is EngineName.MYSQL
    logging = ("general_log=ON", "slow_query_log=ON", "long_query_time=0") if is_mysql else ()
    options = [word for each in logging for word in ("--set", each)]
    cluster.up("--copies", "1", "--master-key-file", str(folder / "master.key"), *options)
    with closing(cluster.connect()) as connection:
        connection.execute("CREATE TABLE cards (number varchar(50) PRIMARY KEY)")
        connection.execute(f"INSERT INTO cards VALUES ('{MARK}')")
        with pytest.raises(ERRORS):
            connection.execute("INSERT INTO cards SELECT * FROM cards")

    def read(name: str) -> str:
        return rds.download_db_log_file_portion(DBInstanceIdentifier=instance, LogFileName=name)[
            "LogFileData"
        ]

    rds = api_client(cluster)
    instance = rds.describe_db_instances()["DBInstances"][0]["DBInstanceIdentifier"]
    cluster.until(
        lambda: all(
            MARK in read(it) for it in (("general.log", "slow.log") if is_mysql else ("postgresql.log",))
        )
    )
    assert not places_with_mark(folder, cluster)
    pids = cluster.pids()
    for pid in (*pids.values(), *engine_processes.engine_programs(pids["db1"])):
        limit = next(it for it in Path(f"/proc/{pid}/limits").read_text().splitlines() if "core" in it)
        assert int(limit.split()[-2]) <= 1

    cluster.down()
    shown, expected = (
        cluster.must("logs"),
        "ready for connections" if is_mysql else f"({MARK}) already exists",
    )
    assert expected in shown and "[encrypted:" not in shown
    assert not any(expected in each.read_text() for each in folder.glob(".sixfold/*/log/*"))
    (folder / "master.key").unlink()
    done = cluster.run("logs")
    assert (
        "[instance.role]" in done.stdout and "[encrypted:" in done.stdout and "stay encrypted" in done.stderr
    )
