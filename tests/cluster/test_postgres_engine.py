"""PostgreSQL under its watchdog, on a plain folder: real processes, namespaces and signals."""

import asyncio
import os
import shutil
import signal
import site
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from pathlib import Path

import psycopg
import pytest

from db_instance.engines.engine import EngineError
from db_instance.engines.engine_log import EngineLog
from db_instance.engines.owner import engine_user
from db_instance.engines.postgres import server
from db_instance.engines.postgres.binaries import check_settings, find_binaries
from db_instance.engines.process import EngineProcess
from db_instance.engines.watchdog import Launch
from native import admission_library
from runtime.programs import POSTGRES
from runtime.tls.certificates import self_signed
from tests.harness.engine_host import LEASE_S, EngineHost
from tests.harness.ports import free_ports
from tests.harness.waiting import wait_until_async

_ROOT = Path(__file__).parents[2]


@pytest.fixture
def folder(empty_volume: Path) -> Iterator[Path]:
    """Only this user may enter it, as may be the case for the folder of a project."""
    folder = Path(tempfile.mkdtemp(prefix="engine"))
    subprocess.run(["cp", "-a", empty_volume, folder / "volume"], check=True)
    yield folder
    shutil.rmtree(folder)


@pytest.fixture
async def host(folder: Path) -> AsyncIterator[EngineHost]:
    async with EngineHost(folder) as host:
        yield host


async def test_a_database_survives_stop_kill_and_start(host: EngineHost) -> None:
    await host.start()
    await host.sql("CREATE TABLE t AS SELECT 1 AS a")
    await host.engine.stop(within_s=30)
    assert (await host.engine.ended).status == 0
    for expected in range(1, 4):
        await host.start()
        assert await host.sql("SELECT count(*) FROM t", host="127.0.0.11") == [(expected,)]
        await host.sql("INSERT INTO t VALUES (2)")
        await host.kill()


@pytest.mark.skipif(os.geteuid() != 0 or not admission_library(), reason="needs root and the C library")
async def test_another_user_is_asked_for_a_password(host: EngineHost) -> None:
    def first_answer(user_id: int, address: str) -> bytes:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as client:
            os.fchown(client.fileno(), user_id, -1)
            client.connect((address, host.port))
            client.sendall(b"\0\0\0\x16\0\3\0\0user\0sixfold\0\0")
            return client.recv(9)[-4:]

    await host.start()
    for address in ("127.0.0.11", "::ffff:127.0.0.11"):  # Java's sockets are of the second kind
        assert await asyncio.to_thread(first_answer, 0, address) == (0).to_bytes(4), "AuthenticationOk"
        assert await asyncio.to_thread(first_answer, 64002, address) == (10).to_bytes(4), "AuthenticationSASL"


async def test_an_idle_server_detects_a_new_client_without_a_query(host: EngineHost) -> None:
    async def until_idle() -> None:
        async with asyncio.timeout(60):
            while not engine.is_still_idle():
                await engine.activity()

    engine = await host.start()
    await until_idle()
    async with await host.connect():
        assert not engine.is_still_idle()
        for _ in range(3):
            assert (await engine.activity()).connections == 1
        assert not engine.is_still_idle()
    await until_idle()
    await host.sql("SELECT 1")
    assert not engine.is_still_idle()


async def test_the_paths_are_the_same_everywhere_and_the_user_is_not_root(host: EngineHost) -> None:
    await host.start()
    assert await host.sql("SHOW data_directory") == [("/sixfold/volume/data",)]
    await host.sql("CREATE TABLE told (line text)")
    await host.sql("COPY told FROM PROGRAM 'id -u && ls /dev/shm | grep -vc ^PostgreSQL || true'")
    (user,), (foreign_memory,) = await host.sql("SELECT line FROM told")
    assert user != "0"
    assert foreign_memory == "0"


async def test_the_default_collation_handles_case_and_non_ascii_letters(host: EngineHost) -> None:
    await host.start()
    assert await host.sql("SELECT 'apple' < 'Zebra', lower('ÄÖ')") == [(True, "äö")]
    assert await host.sql("SELECT to_tsvector('german', 'Ärzte') @@ to_tsquery('german', 'ärzte')") == [
        (True,)
    ]


async def test_no_client_is_admitted_after_a_crash_until_the_old_writer_is_fenced(host: EngineHost) -> None:
    await host.start()
    await host.sql("CREATE TABLE t AS SELECT 1 AS a")
    await host.kill()
    engine, alone = host.new_engine(), asyncio.Event()

    async def wait() -> None:
        await alone.wait()

    starting = asyncio.create_task(engine.start(wait))

    async def is_standby():
        return await engine._server.data.status() == "standby"

    await wait_until_async(is_standby, interval_s=0.01)  # it has recovered, or is about to
    with pytest.raises(psycopg.OperationalError, match="not accepting connections"):
        await host.sql("SELECT 1")
    alone.set()
    await starting
    await engine.ready()
    assert await host.sql("SELECT count(*) FROM t") == [(1,)]


async def test_a_server_with_logical_replication_slots_recovers_plainly(host: EngineHost) -> None:
    await host.start(wal_level="logical")
    await host.sql("SELECT pg_create_logical_replication_slot('s', 'test_decoding')")
    await host.kill()
    await host.start(wal_level="logical")
    assert await host.sql("SELECT slot_name FROM pg_replication_slots") == [("s",)]


async def test_the_engine_ends_before_its_lease(host: EngineHost) -> None:
    await host.start()
    async with await host.connect() as client:
        host.renewing.cancel()
        last_answer_s = 0.0
        with pytest.raises(psycopg.OperationalError):
            while last_answer_s < host.lease.until_s:
                await client.execute("SELECT 1")
                last_answer_s = time.clock_gettime(time.CLOCK_BOOTTIME)
    assert host.lease.until_s - LEASE_S < last_answer_s < host.lease.until_s
    assert (await host.engine.ended).reason.startswith("its lease expired")


async def test_frozen_processes_are_killed_when_the_lease_expires(host: EngineHost) -> None:
    """This simulates a machine that is suspended and resumed later."""
    of_other_tests = set(_descendants(os.getpid()))  # such as the command server
    await host.start()
    processes = set(_descendants(os.getpid())) - of_other_tests
    assert host.engine._server.pid in processes
    host.renewing.cancel()
    for process in processes:
        os.kill(process, signal.SIGSTOP)
    async with asyncio.timeout(2 * LEASE_S):
        ended = await asyncio.shield(host.engine.ended)
    assert ended.reason.startswith("its lease expired")


def test_the_engine_exits_with_its_instance(folder: Path) -> None:
    port = free_ports(1)
    command = [sys.executable, "-m", "tests.harness.engine_host", folder, str(port)]
    environment = {**os.environ, "PYTHONPATH": "."}
    with subprocess.Popen(command, cwd=_ROOT, env=environment, stdout=subprocess.PIPE) as instance:
        assert instance.stdout is not None
        assert instance.stdout.readline() == b"ready\n"
        assert len(_descendants(instance.pid)) > 5
        with socket.create_connection(("127.0.0.1", port)) as client:
            instance.kill()
            client.settimeout(LEASE_S / 4)
            with suppress(ConnectionResetError):
                assert client.recv(1) == b""


async def test_orphans_of_a_program_do_not_disturb_the_server(host: EngineHost) -> None:
    """PostgreSQL takes a strange child that fails for one of its own, and restarts. The namespace's first process
    adopts such children instead."""
    await host.start()
    await host.sql("CREATE TABLE t (a int)")
    await host.sql("COPY t FROM PROGRAM '(sleep 0.1; exit 3) >/dev/null & echo 1'")
    await host.sql("SELECT pg_sleep(0.3)")
    assert await host.sql("SELECT a FROM t") == [(1,)]


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("work_memory", "1MB", 'unrecognized configuration parameter "work_memory"'),
        ("work_mem", "plenty", 'invalid value for parameter "work_mem": "plenty"'),
        ("fsync", "off", "--set fsync: the volume relies on fsync=on"),
        ("port", "5432", "--set port: each instance has its own"),
    ],
)
def test_invalid_settings_are_reported(name: str, value: str, message: str) -> None:
    with pytest.raises(EngineError, match=message):
        check_settings(find_binaries(None), {name: value})


def test_valid_settings_are_accepted() -> None:
    check_settings(find_binaries(None), {"work_mem": "1MB", "pg_stat_statements.max": "500"})


async def test_a_mistake_with_alter_system_is_repaired_with_set(host: EngineHost) -> None:
    await host.start()
    await host.sql("ALTER SYSTEM SET shared_buffers = '4TB'")
    await host.sql("ALTER SYSTEM SET fsync = off")
    await host.engine.stop(within_s=30)
    with pytest.raises(EngineError, match=r"(?s)did not start.*memory"):
        await host.start()
    await host.start(shared_buffers="16MB")
    assert await host.sql("SHOW shared_buffers") == [("16MB",)]
    assert await host.sql("SHOW fsync") == [("on",)]


async def test_access_rules_that_lock_out_the_instance_are_reported(
    host: EngineHost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "_REFUSED_S", 1.0)
    rules = tmp_path / "pg_hba.conf"
    rules.write_text("host all all 127.0.0.1/32 trust\n")
    with pytest.raises(EngineError, match="the next start opens one"):
        await host.start(hba_file=str(rules))
    await host.kill()
    with pytest.raises(EngineError, match=r"refuses its own instance: .*no pg_hba.conf entry"):
        await host.start(hba_file=str(rules))


async def test_another_major_version_is_refused(host: EngineHost) -> None:
    (host.volume / "data" / "PG_VERSION").write_text("16\n")
    with pytest.raises(EngineError, match="pass the binaries of version 16 with --postgres BINDIR"):
        await host.start()


async def test_an_address_that_is_taken_is_waited_for(host: EngineHost) -> None:
    """The old writer on the same machine may hold the cluster endpoint until its lease ends."""
    with socket.create_server(("127.0.0.1", host.port)):
        starting = asyncio.create_task(host.start())
        done, _ = await asyncio.wait([starting], timeout=0.5)
        assert not done
    await starting
    assert await host.sql("SELECT 1") == [(1,)]


async def test_beyond_loopback_a_password_and_tls_are_needed(folder: Path) -> None:
    address = _own_address()
    async with EngineHost(folder, addresses=("127.0.0.1", address)) as host:
        await host.start()
        await host.sql("ALTER USER sixfold PASSWORD 'secret'")
        assert await host.sql(
            "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()", address, password="secret"
        ) == [(True,)]
        for wrong in ({"password": "secret", "sslmode": "disable"}, {"password": "guess"}, {}):
            with pytest.raises(psycopg.OperationalError):
                await host.sql("SELECT 1", address, **wrong)


async def test_own_certificate(folder: Path) -> None:
    key, certificate = folder / "own.key", folder / "own.crt"
    for file, content in zip((key, certificate), self_signed(), strict=True):
        file.write_text(content)
    async with EngineHost(folder) as host:
        await host.start(ssl="on", ssl_cert_file=str(certificate), ssl_key_file=str(key))
        checked = {"sslmode": "verify-full", "sslrootcert": str(certificate), "hostaddr": "127.0.0.1"}
        assert await host.sql("SELECT 1", socket.gethostname(), **checked) == [(1,)]


async def test_the_engine_reaches_its_directories_where_only_root_may_enter(
    host: EngineHost, folder: Path
) -> None:
    """At their own paths: PostgreSQL's programs know where they were installed."""
    programs, printed = folder / "programs", folder / "printed"
    programs.mkdir(mode=0o755)
    (programs / "version").write_text("17")
    uid, gid = engine_user()
    launch = Launch(
        command=("/bin/cat", f"{programs}/version"),
        environment={},
        uid=uid,
        gid=gid,
        user="sixfold",
        folders={str(programs): str(programs)},
        root=str(host.local),
        lease=host.lease.fd,
        device=-1,
        parent=os.getpid(),
    )
    process = await EngineProcess.start(launch, log := EngineLog(printed))
    assert await process.ended == 0, log.last_lines()
    assert log.last_lines() == ["17"]


@pytest.mark.skipif(os.geteuid() != 0, reason="everything above ran without root")
def test_it_works_without_root(folder: Path) -> None:
    """PostgreSQL then runs as the caller, in a user namespace."""
    # This interpreter may lie in a folder that only root may enter. The system's may be another version.
    python = f"/usr/bin/python{sys.version_info.major}.{sys.version_info.minor}"
    anybody = {"user": 12_345, "group": 12_345, "extra_groups": []}
    environment = {"PYTHONPATH": os.pathsep.join([str(_ROOT), *site.getsitepackages()]), "HOME": "/tmp"}
    folder.chmod(0o755)
    venv = folder / "venv"
    try:
        subprocess.run([python, "-m", "venv", "--without-pip", venv], check=True)
        (venv / "postgresql").symlink_to(POSTGRES.installed)
        python = str(venv / "bin/python")
        subprocess.run([python, "-c", "import tests.harness"], env=environment, check=True, **anybody)
    except (OSError, subprocess.CalledProcessError):
        pytest.skip("another user cannot run Python here")
    command = [python, "-m", "pytest", "-p", "no:cacheprovider", "-k", "survives or ends_before", __file__]
    run = subprocess.run(command, cwd=_ROOT, env=environment, capture_output=True, text=True, **anybody)
    assert run.returncode == 0, run.stdout


def _own_address() -> str:
    """An address of this machine that is not loopback. Connecting a datagram socket sends nothing."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(("192.0.2.1", 9))
        except OSError:
            pytest.skip("this machine has only loopback")
        return str(probe.getsockname()[0])


def _descendants(process: int) -> list[int]:
    parents = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        try:
            parents[int(stat.parent.name)] = int(stat.read_text().rpartition(")")[2].split()[1])
        except OSError:
            continue  # it has ended meanwhile
    found = [process]
    for each in found:
        found += [child for child, parent in parents.items() if parent == each]
    return found[1:]


async def test_closing_a_monitor_fails_its_query_without_freeing_the_connection(host: EngineHost) -> None:
    await host.start()
    monitor = host.engine._server.new_monitor()
    querying = asyncio.create_task(monitor.query("SELECT pg_sleep(20)"))
    await wait_until_async(lambda: monitor._session and monitor._session.lock.locked())
    connection = monitor._session.pgconn
    monitor.close()
    assert connection.pgconn_ptr is not None
    with pytest.raises(psycopg.OperationalError):
        await querying
