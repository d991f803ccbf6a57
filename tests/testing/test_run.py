"""`sixfold run`: the variables that a program gets, signals, the cache, and what is left afterwards."""

import json
import os
import pty
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import psycopg
import pytest

from runtime.programs import MYSQL
from tests.harness.tools import lacks
from tests.harness.waiting import wait_until
from tests.harness.wheel import ROOT
from tests.testing.suites import finish, until_line

pytestmark = pytest.mark.timeout(300)

_CLIENT = """
import json, os, subprocess, sys
import boto3, psycopg, pymysql, sqlalchemy
from sixfold.testing.drivers import DRIVERS, rows

env, engine = os.environ, sys.argv[1]
if engine == "mysql":
    address = {"host": env["MYSQL_HOST"], "port": int(env["MYSQL_TCP_PORT"]), "password": env["MYSQL_PWD"]}
    native = pymysql.connect(user=env["MYSQL_USER"], database=env["MYSQL_DATABASE"], **address)
else:
    native = psycopg.connect()
writer, reader = (DRIVERS[engine].connect(env[each]) for each in ("DATABASE_URL", "DATABASE_READER_URL"))
assert rows(native, "TABLE t") == rows(writer, "TABLE t") == [(1,)]
assert [bool(rows(it, DRIVERS[engine].is_reader)[0][0]) for it in (native, writer, reader)] == [False, False, True]

def sixfold(*words):
    return json.loads(subprocess.run(["sixfold", *words, "--json"], stdout=subprocess.PIPE, check=True).stdout)

assert sixfold("sql", "SELECT database()" if engine == "mysql" else "SELECT current_database()")["rows"] == [["shop"]]
url = sqlalchemy.make_url(env["DATABASE_URL"])
url = url.set(drivername="mysql+pymysql" if engine == "mysql" else "postgresql+psycopg")
assert sqlalchemy.create_engine(url).connect().exec_driver_sql("TABLE t").all() == [(1,)]
shown = sixfold("clusters", "show")
assert shown["url"].endswith("/shop")
assert (shown["url"], shown["reader_url"]) == (env["DATABASE_URL"], env["DATABASE_READER_URL"])
assert sixfold("status")["copies"] == 1
snapshot = sixfold("snapshots", "create", "monday") and sixfold("clusters", "show", "monday")
assert snapshot["url"] is snapshot["reader_url"] is None
restored = sixfold("restore", "monday", "copy")
assert all(rows(DRIVERS[engine].connect(restored[it]), "TABLE t") == [(1,)] for it in ("url", "reader_url"))
dump = ["mysqldump", "shop"] if engine == "mysql" else ["pg_dump"]
assert b"CREATE TABLE" in subprocess.run(dump, stdout=subprocess.PIPE, check=True).stdout
assert boto3.client("rds").describe_db_clusters(DBClusterIdentifier="main")["DBClusters"]
sys.exit(7)
"""

_CREATE = "sixfold sql 'CREATE TABLE t AS SELECT 1 AS n'"


@pytest.mark.parametrize("engine", ["postgres", pytest.param("mysql", marks=pytest.mark.long)])
def test_a_program_reaches_its_cluster_whatever_the_environment_says(programs, cache, engine: str) -> None:
    (cache / ".my.cnf").write_text("[client]\nhost=127.0.0.1\nport=1\nuser=other\npassword=other\n")
    others = {"PGSERVICE": "none", "PGSSLMODE": "verify-full", "MYSQL_PWD": "other", "AWS_PROFILE": "none"}
    others |= {"HOME": str(cache), "XDG_DATA_HOME": str(MYSQL.shared.parents[1]), "PATH": os.defpath}
    options = ("--engine", engine, "--prepare", _CREATE, "--readers=1", "--database=shop")
    finish(
        programs.start("sixfold", "run", *options, "--", sys.executable, "-c", _CLIENT, engine, **others), 7
    )
    assert programs.leftovers() == []


@pytest.mark.parametrize(
    ("words", "status", "reason"),
    [
        ("npm test", 2, "after `--`"),
        ("--readers 1 --", 2, "after `--`"),
        ("--dir here -- true", 2, "needs --source"),
        ("--listen=127.0.0.1 -- true", 2, "stays on loopback"),
        ("--cache-key '' -- true", 2, "is empty"),
        ("--cache-files '' -- true", 2, "is empty"),
        ("--cache-files migrations -- true", 1, "cannot read migrations: No such file"),
        ("--prepare-again -- true", 2, "needs --cache-files"),
        ("--source main --readers 1 -- true", 2, "starts no deployment"),
        ("--source postgresql://me:secret@host/db -- true", 1, "such as staging"),
        ("--source main -- true", 1, "no deployment in"),
        ("--source main/shop --database crm -- true", 2, "different databases"),
        ("--branch --cluster dev -- true", 2, "excludes --cluster"),
        ("--branch --keep-failed -- true", 2, "always kept"),
        ("--branch --source app@main -- true", 2, "leave out ROLE@"),
        ("--cluster '' -- true", 2, "it is empty"),
        ("--cluster dev -- true", 1, "no deployment in"),
        ("--ttl '0 s' -- true", 1, "at least a second"),
        ("--raeders 1 -- true", 1, "--readers"),
    ],
)
def test_bad_options_are_refused(programs, words: str, status: int, reason: str) -> None:
    output = finish(programs.start("sixfold", "run", *shlex.split(words)), status)
    assert reason in output and "secret" not in output and "Traceback" not in output
    assert programs.leftovers() == []


@pytest.fixture
def cache(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("cache")


_PREPARE = """
[ -z "$STATUS" ] || exit $STATUS
[ -z "$HANGS" ] || { trap 'exit 0' TERM; echo ready; while sleep 0.1; do :; done; }
cat "$XDG_CACHE_HOME"/migrations/*/* | sixfold sql
"""

_WITH_OWN_KEY = """
import os, boto3, botocore.exceptions, psycopg
assert psycopg.connect(autocommit=True).execute("UPDATE t SET n = n + 1 RETURNING n").fetchall() == [(2,)]
assert boto3.client("s3").meta.endpoint_url == "http://127.0.0.1:1"
assert boto3.Session().get_credentials().secret_key == "my-secret"
assert (rds := boto3.client("rds")).describe_db_clusters()["DBClusters"]
if os.geteuid() == 0:
    rds.close()
    os.setuid(64002)
    try:
        rds.describe_db_clusters()
    except botocore.exceptions.ClientError as error:
        assert "weak access key" in str(error), error
    else:
        raise AssertionError("another user may use the weak key")
print("has run")
"""


@pytest.mark.long
def test_runs_share_only_a_complete_preparation_of_the_same_files(programs, cache: Path) -> None:
    (versions := cache / "migrations/versions").mkdir(parents=True)
    (versions / "1.sql").write_text("CREATE TABLE t AS SELECT 1 AS n;")

    def start(*options: str, **variables: str) -> subprocess.Popen[str]:
        variables |= {"AWS_ACCESS_KEY_ID": "mine", "AWS_SECRET_ACCESS_KEY": "my-secret"}
        variables |= {"AWS_ENDPOINT_URL": "http://127.0.0.1:1", "XDG_CACHE_HOME": str(cache)}
        options += ("--cache-files", str(versions.parent), "--prepare", _PREPARE)
        return programs.start(
            "sixfold", "run", *options, "--", sys.executable, "-c", _WITH_OWN_KEY, **variables
        )

    def entries() -> list[tuple[str, int]]:
        return [
            (path.name, path.stat().st_ctime_ns) for path in (cache / "sixfold").iterdir() if path.is_dir()
        ]

    printed = "".join(finish(run) for run in [start(), start()])
    assert sorted(re.findall("sixfold: (prepared|reused)", printed)) == ["prepared", "reused"]
    assert subprocess.run(["grep", "-r", "my-secret", cache]).returncode == 1
    cached = entries()

    until_line(run := start("--prepare-again", HANGS="1"), "ready")
    run.terminate()
    assert "has run" not in finish(run, 128 + signal.SIGTERM)
    (versions / "2.sql").write_text("UPDATE t SET n = 2;")
    assert "has run" not in finish(start(STATUS="3"), 3)
    assert entries() == cached and programs.leftovers() == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("number", "when"),
    [(signal.SIGINT, "starting"), (signal.SIGTERM, "starting"), (signal.SIGKILL, "running")],
)
def test_a_signal_leaves_nothing(programs, number: int, when: str) -> None:
    run = programs.start("sixfold", "run", "--", "sh", "-c", "echo ready; exec sleep 1000")
    if when == "running":
        until_line(run, "ready")
    else:
        wait_until(lambda: any(programs.folder.glob("*/cluster.json")))
    run.send_signal(number)
    finish(run, 128 + number if number == signal.SIGTERM else -number)  # it also waits for `sleep`
    assert programs.leftovers() == []


@pytest.mark.long
def test_ctrl_c_stops_the_calling_script_whatever_status_the_program_chooses(tmp_path: Path, running) -> None:
    terminal, its_end = pty.openpty()
    program = ["sh", "-c", "trap 'exit 2' INT; echo ready; while sleep 0.1; do :; done"]
    run = [sys.executable, "-m", "sixfold", "run", "--cluster=main", f"--dir={running('postgres').folder}"]
    script = f"{shlex.join([*run, '--', *program])}; echo went on"
    words = ["setsid", "--ctty", "env", "--default-signal", f"TMPDIR={tmp_path}", "bash", "-c", script]
    with subprocess.Popen(words, stdin=its_end, stdout=subprocess.PIPE, text=True) as shell:
        until_line(shell, "ready")
        os.write(terminal, b"\x03")
        assert finish(shell, -signal.SIGINT) == "" and not any(tmp_path.iterdir())
    os.close(terminal)
    os.close(its_end)


@pytest.mark.skipif(os.geteuid() != 0 or lacks("ip"), reason="needs root and iproute2, to hide a device")
def test_a_missing_device_is_one_sentence_before_any_download(tmp_path: Path) -> None:
    script = 'mount -t tmpfs none /dev; mknod -m 666 /dev/null c 1 3; exec "$@"'
    words = [sys.executable, "-m", "sixfold", "run", "--engine-version", "15", "--", "true"]
    done = subprocess.run(
        ["unshare", "--mount", "--net", "sh", "-ec", f"ip link set lo up; {script}", "sh", *words],
        env=os.environ | {"TMPDIR": str(tmp_path), "XDG_DATA_HOME": str(tmp_path)},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 1 and re.fullmatch(r".*/dev/fuse is missing: .{,200}\n", done.stderr), (
        done.stderr
    )
    assert not any(tmp_path.iterdir())


_COUNT_INTERRUPTS = """
import signal, sys
from sixfold.commands.run.child import run_child

child = '''
import signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, numbers := {signal.SIGINT, signal.SIGUSR1})
count = 0
while print("ready", flush=True) or signal.sigwait(numbers) == signal.SIGINT:
    count += 1
sys.exit(count)
'''
sys.exit(run_child([sys.executable, "-c", child], {}).status)
"""


def test_ctrl_c_reaches_the_program_once_and_so_does_a_kill() -> None:
    terminal, its_end = pty.openpty()
    words = ["setsid", "--ctty", "env", "--default-signal", sys.executable, "-c", _COUNT_INTERRUPTS]
    with subprocess.Popen(words, stdin=its_end, stdout=subprocess.PIPE, text=True) as run:
        until_line(run, "ready")
        run.send_signal(signal.SIGSTOP)  # so the two signals cannot merge in the program
        wait_until(lambda: ") T " in Path(f"/proc/{run.pid}/stat").read_text())
        os.write(terminal, b"\x03")
        until_line(run, "ready")
        run.send_signal(signal.SIGCONT)
        wait_until(lambda: re.search(r"ShdPnd:\s+0+\n", Path(f"/proc/{run.pid}/status").read_text()))
        run.send_signal(signal.SIGINT)
        until_line(run, "ready")
        run.send_signal(signal.SIGUSR1)
        assert run.wait() == 2
    os.close(terminal)
    os.close(its_end)


@pytest.mark.long
def test_a_failed_run_is_kept(programs) -> None:
    output = finish(
        programs.start("sixfold", "run", "--keep-failed", "--", "sh", "-c", f"{_CREATE}; exit 4"), 4
    )
    ((url, file, where),) = re.findall(r"(\S+) is kept for 6 hours, .* `rm (\S+)`.*`(.*)`", output)
    try:
        finish(programs.start("sixfold", "sql", "TABLE t", *shlex.split(where)))
        with psycopg.connect(url) as session:
            assert session.execute("TABLE t").fetchall() == [(1,)]
    finally:
        Path(file).unlink()
    wait_until(lambda: programs.leftovers() == [])


_WITHIN_THE_RUN = """
refused() { sixfold "$@" 2>&1 | grep -E 'could affect other users|not a clone of this run'; }
sixfold sql "SELECT 'n=' || n FROM t" | grep n=2
refused down
refused faults kill db1
refused faults freeze az1
refused faults kill writer --cluster main
refused instances restart theirs-db1
refused clusters delete theirs --yes
refused sql --cluster=main 'DROP TABLE t'
refused clone theirs --reuse --ttl '1 s'
refused clone other --cluster theirs
refused clusters reset "$SIXFOLD_CLUSTER" --from theirs
sixfold clone parent
sixfold clone child --cluster parent
sixfold clusters delete parent --yes
sixfold faults kill writer --wait --cluster child
sixfold faults kill child-db1
sixfold clusters reset "$SIXFOLD_CLUSTER" --yes
sixfold diff main
sixfold run -- sixfold snapshots create monday
"""


@pytest.mark.long
@pytest.mark.timeout(600)
def test_a_run_reaches_only_its_own_clones_and_deletes_them_even_after_a_kill(programs, running) -> None:
    source = running("postgres")

    def start(*words: str) -> subprocess.Popen[str]:
        return programs.start("sixfold", "run", "--source=main", f"--dir={source.folder}", *words)

    def clusters() -> list[str]:
        listed = json.loads(source.run("clusters", "--json"))
        return [entry["name"] for entry in listed if entry["kind"] == "cluster"]

    assert "cannot run" in finish(start("--", "no-such-program"), 127)
    writer = source.writer()["pid"]
    source.run("clone", "theirs")
    finish(start("--prepare", "sixfold sql 'UPDATE t SET n = 2'", "--", "sh", "-ec", _WITHIN_THE_RUN))
    assert "n=1" in source.run("sql", "SELECT 'n=' || n FROM t")
    assert sorted(clusters()) == ["main", "theirs"] and source.writer()["pid"] == writer

    script = "sixfold clone mine; sixfold clone reused; sixfold clusters delete reused --yes"
    until_line(run := start("--", "sh", "-ec", f"{script}; echo ready; exec sleep 1000"), "ready")
    source.run("clone", "reused")
    assert len(clusters()) == 5
    assert json.loads(source.run("clusters", "show", "mine", "--json"))["expires_s"]
    os.killpg(run.pid, signal.SIGKILL)
    wait_until(lambda: sorted(clusters()) == ["main", "reused", "theirs"])
    wait_until(lambda: programs.leftovers() == [])


def test_the_node_example_passes_with_the_glue_of_the_guide(programs) -> None:
    example = ROOT / "examples/node"
    if lacks("node", "npm", example / "node_modules"):
        pytest.skip("needs node and npm, and `npm ci` in examples/node")
    npm = ("npm", "--prefix", str(example))
    run = programs.start(
        "sixfold", "run", "--prepare", shlex.join([*npm, "run", "migrate"]), "--", *npm, "test"
    )
    output = finish(run)
    assert "the fixed pool passes it" in output and "an order is committed" in output
    assert [each for each in programs.leftovers() if "node-compile-cache" not in each] == []
    (glue,) = re.findall(r"```js\n(.*?)```", (ROOT / "docs/guides/testing.md").read_text(), re.DOTALL)
    assert (example / "clone.js").read_text().endswith(glue)


_DRIVERS = [Path("/usr/share/java", name) for name in ("postgresql.jar", "mariadb-java-client.jar")]


@pytest.mark.skipif(lacks("javac", *_DRIVERS), reason="needs a JDK, and Debian's JDBC drivers")
@pytest.mark.parametrize("engine", ["postgres", pytest.param("mysql", marks=pytest.mark.long)])
def test_the_jdbc_example_passes_without_a_wrapper(programs, running, engine: str) -> None:
    example = ROOT / "examples/jdbc"
    _, _, *words = shlex.split(
        re.findall(r"//   (sixfold run .*)", (example / "OrdersTest.java").read_text())[0]
    )
    source = ("--source=main", f"--dir={running(engine).folder}")
    run = programs.start(
        "sixfold", "run", *source, *words, cwd=example, CLASSPATH=":".join(map(str, _DRIVERS))
    )
    assert "2 tests passed" in finish(run)
