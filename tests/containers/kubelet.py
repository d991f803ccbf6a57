"""The Helm chart on a Kubernetes of three nodes. `make test-kubelet` starts one with kubelet.sh, and runs this file by its
name. The tests print how long commits have paused, and assert no times.
"""

import json
import secrets
import ssl
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count, pairwise
from pathlib import Path
from threading import Event, Thread

import psycopg
import pymysql
import pytest

from runtime.tls import certificates
from tests.harness.waiting import wait_until

pytestmark = pytest.mark.timeout(900)

_CHART = Path(__file__).parents[2] / "deploy" / "helm" / "sixfold"
_WRITER, _READERS = 5440, 5441
_COMMIT_EVERY_S = 0.02
_PAUSE_S = 0.5
"""A longer time between two commits counts as a pause."""


def _run(*words: str, stdin: str = "") -> str:
    result = subprocess.run(words, input=stdin, capture_output=True, text=True)
    assert result.returncode == 0, f"{' '.join(words)}: {result.stderr}"
    return result.stdout


class Release:
    """An encrypted deployment, in a namespace of the same name."""

    connection_error: type[Exception] = psycopg.OperationalError
    _IS_READER = "SELECT pg_is_in_recovery()"

    def __init__(self, name: str) -> None:
        self.name, self.password = name, secrets.token_hex()
        self.pods = [f"{name}-az{zone}-0" for zone in (1, 2, 3)]
        _run("kubectl", "create", "namespace", name)
        self.set_secret(f"{name}-password", password=self.password)
        self.set_secret("master-key", key=secrets.token_hex(32))
        self._install("--set=masterKeySecret=master-key", "--set=resources.requests.cpu=100m")
        self._address = self.kubectl("get", "service", name, "--output=jsonpath={.spec.clusterIP}")
        wait_until(self.answers, "the Service", timeout_s=600)
        self.first_status = self.status()

    def _install(self, *values: str) -> None:
        self.helm("install", *values)

    def kubectl(self, *words: str, stdin: str = "") -> str:
        return _run("kubectl", f"--namespace={self.name}", *words, stdin=stdin)

    def helm(self, command: str, *options: str) -> None:
        _run("helm", command, self.name, str(_CHART), f"--namespace={self.name}", *options)

    def set_secret(self, name: str, **values: str) -> None:
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": values}
        self.kubectl("apply", "--filename=-", stdin=json.dumps(secret))

    def sixfold(self, *words: str) -> str:
        return self.kubectl("exec", self.pods[0], "--", "sixfold", *words)

    def status(self) -> dict:
        return json.loads(self.sixfold("status", "--json"))

    def pod_of_writer(self) -> str:
        (writer,) = (each for each in self.status()["instances"] if each["role"] == "writer")
        return writer["sql_address"].partition(".")[0]

    def described(self) -> dict[str, dict]:
        pods = json.loads(self.kubectl("get", "pods", "--output=json"))["items"]
        return {it["metadata"]["name"]: it for it in pods if "deletionTimestamp" not in it["metadata"]}

    def until_ready(self) -> None:
        def are_ready() -> bool:
            found = [it["status"].get("containerStatuses", [{}])[0] for it in self.described().values()]
            return sum(bool(each.get("ready")) for each in found) == len(self.pods)

        wait_until(are_ready, lambda: f"the pods:\n{self.kubectl('get', 'pods')}", 600, interval_s=1)

    def restart_all(self) -> None:
        self.kubectl("delete", "pods", *self.pods)

    def logs(self, besides: str = "") -> str:
        return "".join(self.kubectl("logs", pod) for pod in self.pods if pod != besides)

    def connect(self, port: int = _WRITER, **options: str) -> psycopg.Connection:
        """Connect through the Service. A lost pod's connections fail as soon as TCP notices it."""
        login = {"user": "sixfold", "dbname": "main", "password": self.password, "host": self.name, **options}
        return psycopg.connect(
            hostaddr=self._address,
            port=port,
            autocommit=True,
            connect_timeout=2,
            tcp_user_timeout=2000,
            **login,
        )

    def answers(self, port: int = _WRITER) -> bool:
        with suppress(self.connection_error):
            return self.column(self._IS_READER, port) == [port == _READERS]
        return False

    def column(self, query: str, port: int = _WRITER) -> list:
        with self.connect(port) as session, session.cursor() as cursor:
            cursor.execute(query)
            return [value for (value,) in cursor.fetchall()]


class MysqlRelease(Release):
    """A deployment of MySQL. Its certificate is in a Secret, and every connection verifies it."""

    connection_error = pymysql.MySQLError
    _IS_READER = "SELECT @@read_only"

    def _install(self, *values: str) -> None:
        key, certificate = certificates.self_signed()
        self._tls = ssl.create_default_context(cadata=certificate)
        self._tls.check_hostname = False
        self.set_secret("own-certificate", **{"tls.crt": certificate, "tls.key": key})
        super()._install(*values, "--set=engine=mysql", "--set=tlsSecret=own-certificate")

    def connect(self, port: int = _WRITER) -> pymysql.Connection:
        login = {"user": "sixfold", "database": "main", "password": self.password, "ssl": self._tls}
        return pymysql.connect(
            host=self._address, port=port, autocommit=True, connect_timeout=2, read_timeout=20, **login
        )


@pytest.fixture(scope="module")
def installed() -> Release:
    return Release("shop")


@pytest.fixture
def release(installed: Release) -> Release:
    installed.until_ready()
    wait_until(installed.answers)
    return installed


@contextmanager
def _committing(release: Release, during: str) -> Iterator[None]:
    """Commit numbers during the block. Then check that the writer has each acknowledged one, and print the pauses."""
    table, acknowledged_s, stopped = f"t{secrets.token_hex(4)}", dict[int, float](), Event()

    def commit() -> None:
        numbers = count()
        while not stopped.wait(_COMMIT_EVERY_S):
            with suppress(release.connection_error), release.connect() as session, session.cursor() as cursor:
                while not stopped.wait(_COMMIT_EVERY_S):
                    cursor.execute(f"INSERT INTO {table} VALUES (%s)", [number := next(numbers)])
                    acknowledged_s[number] = time.monotonic()

    with release.connect() as session, session.cursor() as cursor:
        cursor.execute(f"CREATE TABLE {table} (n int PRIMARY KEY)")
    client = Thread(target=commit, daemon=True)
    client.start()
    try:
        wait_until(lambda: acknowledged_s)
        yield
        before = len(acknowledged_s)
        wait_until(lambda: len(acknowledged_s) > before, "the next commit")
    finally:
        stopped.set()
    client.join()
    release.until_ready()
    assert set(acknowledged_s) <= set(release.column(f"SELECT n FROM {table}"))
    pauses = [round(b - a, 1) for a, b in pairwise(acknowledged_s.values()) if b - a > _PAUSE_S]
    print(f"\n{during}: {len(acknowledged_s)} commits, paused for {sum(pauses):.1f} s in all: {pauses}")


def test_the_service_opens_only_after_the_copies_have_left_the_first_pod(installed: Release) -> None:
    status = installed.first_status
    machines = {each["id"]: each["machine"] for each in status["processes"]}
    holders = [machines[each["node"]] for each in status["segments"]]
    assert len(holders) >= 6
    assert max(map(holders.count, holders)) < 4


def test_the_engine_is_sized_by_the_pod_and_encrypted_with_the_secret(release: Release) -> None:
    with release.connect() as session:
        assert session.execute("SHOW shared_buffers").fetchone() == ("256MB",)
        session.execute("CREATE TABLE secret AS SELECT 'a text in the clear'; CHECKPOINT")
    search = "grep -rlsF 'a text in the clear' /data/machine/s[0-9]* | wc -l"
    assert [release.kubectl("exec", pod, "--", "sh", "-c", search) for pod in release.pods] == 3 * ["0\n"]


@pytest.mark.parametrize("port", [_WRITER, _READERS])
@pytest.mark.parametrize("host", ["shop", "shop.shop", "shop.shop.svc", "shop.shop.svc.cluster.local"])
def test_clients_can_verify_the_names_of_the_service(
    release: Release, tmp_path: Path, host: str, port: int
) -> None:
    authority = tmp_path / "authority.crt"
    authority.write_text(
        release.kubectl("exec", release.pods[0], "--", "cat", "/data/machine/tls/authority.crt")
    )
    verified = {"sslmode": "verify-full", "sslrootcert": str(authority)}
    release.connect(port, host=host, **verified).close()
    with pytest.raises(psycopg.OperationalError, match="does not match host name"):
        release.connect(port, host=f"other.{host}", **verified)


def test_no_commit_is_lost_while_all_nodes_are_drained_in_turn(release: Release) -> None:
    before = {it["metadata"]["uid"] for it in release.described().values()}
    with _committing(release, "three drains"):
        for node in ("node1", "node2", "node3"):
            release.kubectl("drain", node, "--timeout=10m")  # it waits for the PodDisruptionBudget
            release.kubectl("uncordon", node)
        release.until_ready()
    assert before.isdisjoint(it["metadata"]["uid"] for it in release.described().values())


def test_all_pods_restart_with_new_addresses(release: Release) -> None:
    before = {it["status"]["podIP"] for it in release.described().values()}
    with _committing(release, "a restart of all pods"):
        release.restart_all()
    assert before.isdisjoint(it["status"]["podIP"] for it in release.described().values())


def test_the_readers_answer_and_the_pods_stay_ready_without_a_writer(release: Release) -> None:
    """One reader is promoted, but cannot start on three copies. The other one remains."""
    status = release.status()
    victims = [*sorted({each["node"] for each in status["segments"]})[:3], status["writer"]]
    for each in victims:
        release.sixfold("faults", "kill", each)
    try:
        wait_until(lambda: release.status()["writer"] != status["writer"])
        wait_until(lambda: release.answers(_READERS))
        for name, pod in release.described().items():
            release.kubectl(
                "exec", name, "--", *pod["spec"]["containers"][0]["readinessProbe"]["exec"]["command"]
            )
        assert not release.answers(_WRITER)
    finally:
        for each in victims:
            release.sixfold("faults", "restart", each)
    wait_until(lambda: all(each["state"] == "ok" for each in release.status()["instances"]))


def test_the_log_shows_the_failover_after_the_writers_pod_is_deleted(release: Release) -> None:
    pod = release.pod_of_writer()
    with _committing(release, "the writer's pod deleted"):
        before = release.logs(besides=pod).count('"role": "writer"')
        release.kubectl("delete", "pod", pod)
    assert release.logs(besides=pod).count('"role": "writer"') > before


def test_only_sixfold_logs_shows_the_errors_of_an_encrypted_engine(release: Release) -> None:
    with release.connect() as session, pytest.raises(psycopg.errors.UndefinedTable):
        session.execute("TABLE no_such_table")
    logs = ("exec", release.pod_of_writer(), "--", "sixfold", "logs")
    wait_until(lambda: 'ERROR:  relation "no_such_table"' in release.kubectl(*logs), interval_s=1)
    assert "no_such_table" not in release.logs()


def test_a_changed_password_is_reported_with_a_command_that_sets_it(release: Release) -> None:
    old, new = release.password, secrets.token_hex()
    release.set_secret("shop-password", password=new)

    def reported() -> str:
        return (
            release.kubectl("logs", release.pods[0]).partition("run in one container: ")[2].partition("\n")[0]
        )

    release.kubectl("exec", release.pods[0], "--", *wait_until(reported, interval_s=1).split())
    release.password = new
    wait_until(release.answers)
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        release.connect(password=old)


def test_the_engines_take_their_certificate_from_a_secret(release: Release, tmp_path: Path) -> None:
    key, certificate = certificates.self_signed()
    (tmp_path / "own.crt").write_text(certificate)
    release.set_secret("own-certificate", **{"tls.crt": certificate, "tls.key": key})

    def restart_with(*values: str) -> None:
        release.helm("upgrade", "--reuse-values", *values)
        release.restart_all()
        release.until_ready()
        wait_until(lambda: release.answers() and release.answers(_READERS))

    try:
        restart_with("--set=tlsSecret=own-certificate")
        for port in (_WRITER, _READERS):
            release.connect(port, sslmode="verify-ca", sslrootcert=str(tmp_path / "own.crt")).close()
    finally:
        restart_with(
            "--set=tlsSecret=", '--set-json=extraArgs=["--set=ssl_cert_file=","--set=ssl_key_file="]'
        )


def test_mysql_serves_both_ports_and_loses_no_commit_with_the_writers_pod() -> None:
    """This is the last test, so that the drains above do not move its pods too."""
    release = MysqlRelease("blog")
    release.until_ready()
    wait_until(lambda: release.answers() and release.answers(_READERS))
    assert release.column("SELECT @@innodb_buffer_pool_size") == [256 << 20]
    with _committing(release, "MySQL, the writer's pod deleted"):
        release.kubectl("delete", "pod", release.pod_of_writer())
    wait_until(lambda: release.answers(_READERS))
