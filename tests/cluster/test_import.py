"""`sixfold import` and `cut-over`, from plain servers whose user is no superuser."""

import json
import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

import pymysql
import pytest

from cluster.engine import EngineName
from sixfold.testing.drivers import DRIVERS, rows
from tests.harness.api_client import api_client
from tests.harness.import_sources import PASSWORD, PASSWORD_PART, contents, execute, shop_source, writing
from tests.harness.plain_servers import plain_server
from tests.harness.waiting import wait_until
from tests.harness.workers import operations_of, signal_worker, worker_pids

pytestmark = pytest.mark.long

_LEFT_AT_SOURCE = "SELECT slot_name FROM pg_replication_slots UNION ALL SELECT pubname FROM pg_publication"
_APPLIER = "SELECT user FROM mysql.user WHERE user = 'sixfold_import'"
_DAILY = "ON SCHEDULE EVERY 1 DAY STARTS now() + INTERVAL 1 DAY DO DO 0"


@pytest.fixture(params=list(EngineName))
def source(request):
    with shop_source(request.param) as running:
        yield running


@pytest.fixture
def password_file(tmp_path):
    (tmp_path / "password").write_text(PASSWORD + "\n")
    return str(tmp_path / "password")


def _status(cluster, name):
    return json.loads(cluster.must("status", "--json", "--cluster", name))


def _report(cluster, name):
    status = _status(cluster, name)
    return (
        next((it.get("importing") for it in status["instances"] if it["id"] == status["writer"]), None) or {}
    )


def _connect(cluster, source, name):
    scheme = source.url.partition(":")[0]
    return DRIVERS[source.engine].connect(f"{scheme}://sixfold@{cluster.spec().endpoint_of(name)}/my_shop")


def _kill_writer(cluster, name):
    status = _status(cluster, name)
    cluster.kill_at_once([it["pid"] for it in status["processes"] if it["id"] == status["writer"]])


def _refusal(cluster, *arguments):
    result = cluster.run(*arguments)
    assert result.returncode == 1 and "Traceback" not in result.stderr, result.stdout + result.stderr
    return result.stderr


def _interrupt_during_the_copy(cluster, arguments):
    """Run `sixfold import` until its dump program runs, check the process list, and press Ctrl-C."""
    words = [sys.executable, "-m", "sixfold", *arguments, "--dir", str(cluster.folder.path)]
    with subprocess.Popen(words, preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL)) as process:
        (id,) = wait_until(
            lambda: [it.id for it in operations_of(cluster) if it.state == "running"], "its start", 120
        )
        (worker,) = wait_until(lambda: worker_pids(id), "the worker")

        def command_lines():
            found = [Path(f"/proc/{worker}/environ").read_text()]
            with suppress(OSError):
                for child in Path(f"/proc/{worker}/task/{worker}/children").read_text().split():
                    found.append(Path(f"/proc/{child}/cmdline").read_text())
            assert process.poll() is None and PASSWORD_PART not in "".join(found)
            return found

        wait_until(lambda: any("dump\0" in each for each in command_lines()), "the dump", 120, 0.002)
        os.kill(worker, signal.SIGSTOP)
        process.send_signal(signal.SIGINT)
        wait_until(lambda: operations_of(cluster)[-1].state == "cancelling", "the cancellation")
        os.kill(worker, signal.SIGCONT)
    assert process.returncode == 130
    cluster.until(lambda: operations_of(cluster)[-1].state == "cancelled")


def _files_with_password(cluster):
    """Return the names of the files that contain the password. The local caches are large sparse files."""
    search = ["grep", "-rlaF", "--devices=skip", "--exclude-dir=cache", PASSWORD_PART, cluster.folder.path]
    return {
        Path(each).name for each in subprocess.run(search, capture_output=True, text=True).stdout.splitlines()
    }


def test_an_import_under_load_survives_kills_and_ends_equal(shared_cluster, source, password_file):
    cluster, name, is_postgres = shared_cluster, f"shop-{source.engine}", source.engine is EngineName.POSTGRES
    start = ("import", name, "--from", source.url, "--password-file", password_file)
    assert "--password-file" in _refusal(cluster, *start[:4])
    with writing(source):
        _interrupt_during_the_copy(cluster, start)
        assert "incomplete" in _refusal(cluster, "cut-over", name)
        cluster.must(*start)
        cluster.must("instances", "add", "--cluster", name)
        _kill_writer(cluster, name)
        cluster.until(lambda: _report(cluster, name).get("phase") == "following")
        assert json.loads(cluster.must(*start[:4], "--json"))["follows"]
        assert "still changing" in _refusal(cluster, "cut-over", name)
        assert "is importing" in _refusal(cluster, "backtrack", "1 second ago", "--cluster", name)
        cluster.must("clone", "copy", "--cluster", name)
    with _connect(cluster, source, "copy") as session:
        execute(session, "INSERT INTO orders (total) VALUES (0)")  # its sequence is past the replicated rows
        if is_postgres:
            assert rows(session, "SELECT * FROM pg_subscription") == []
        else:
            assert rows(session, _APPLIER) == []
        assert _report(cluster, "copy") == {}
    cluster.must("clusters", "delete", "copy")
    assert PASSWORD_PART not in json.dumps(_status(cluster, name)) + cluster.must("security", "audit")
    assert _files_with_password(cluster) - {"metadata.db-journal"} == {
        "metadata.db",
        *["import-passfile"] * is_postgres,
    }
    with _connect(cluster, source, name) as session:
        (stored,) = rows(
            session, f"SELECT * FROM {'pg_subscription' if is_postgres else 'mysql.slave_master_info'}"
        )
        assert "127.0.0.1" in str(stored) and PASSWORD_PART not in str(stored)

    with source.connect() as old:
        execute(old, "BEGIN", "INSERT INTO orders (total) VALUES (0)")
        assert "still changing" in _refusal(cluster, "cut-over", name)
        execute(old, "ROLLBACK", *(["SELECT lo_put(4711, 0, 'new')"] if is_postgres else []))
        printed = json.loads(cluster.must("cut-over", name, "--json"))
        assert printed["equal"]
        with _connect(cluster, source, name) as new:
            assert contents(new) == contents(old)
            for session in (old, new):
                execute(session, "INSERT INTO orders (total) VALUES (0)")
            assert contents(new) == contents(old)  # both have chosen the same id, and fired the trigger
            if is_postgres:
                assert rows(old, _LEFT_AT_SOURCE) == rows(new, "SELECT * FROM pg_subscription") == []
                assert rows(new, "SELECT lo_get(4711), current_setting('search_path')") == [
                    (b"new", 'public, "a b"')
                ]
                assert rows(new, "SELECT has_table_privilege('clerk', 'orders', 'SELECT')") == [(True,)]
            else:
                cluster.until(lambda: rows(new, "SELECT @@event_scheduler") == [("ON",)])
    cluster.until(lambda: "import-passfile" not in _files_with_password(cluster))
    assert "nothing to cut over" in _refusal(cluster, "cut-over", name)
    cluster.must("clusters", "delete", name)


def test_errors_and_differences_stop_the_cut_over(shared_cluster, source, password_file):
    cluster, name, is_postgres = shared_cluster, f"odd-{source.engine}", source.engine is EngineName.POSTGRES
    start = ("import", name, "--from", source.url, "--password-file", password_file)
    cluster.must(*start)
    with source.connect() as old, _connect(cluster, source, name) as new:
        execute(old, "CREATE DATABASE other", "CREATE USER stranger")  # neither belongs to the import
        if not is_postgres:
            execute(
                old,
                "CREATE TABLE other.t (id int)",
                "INSERT INTO other.t VALUES (1)",
                "CREATE PROCEDURE other.p() DO 0",
            )
            execute(old, "GRANT SELECT ON other.t TO stranger", "ALTER USER owner PASSWORD EXPIRE NEVER")
            execute(old, "GRANT ALL ON *.* TO stranger", f"CREATE EVENT other.later {_DAILY}")
        execute(new, "INSERT INTO orders (id) VALUES (9000)")
        execute(old, "INSERT INTO orders (id) VALUES (9000)")
        cluster.until(lambda: "orders" in _report(cluster, name).get("error", ""))
        assert "fails" in cluster.must("status", "--cluster", name)
        execute(new, "DELETE FROM orders WHERE id = 9000", "DELETE FROM orders WHERE id = 8")
        cluster.until(lambda: _report(cluster, name)["error"] == "")
        if is_postgres:
            assert "orders" in _refusal(cluster, "cut-over", name)
            execute(old, "CREATE INDEX late ON orders (total)")
            assert "index public.late" in _refusal(cluster, "cut-over", name)
            cluster.must(*start, "--restart")
            assert len(rows(old, _LEFT_AT_SOURCE)) == 3
            cluster.must("clusters", "delete", name)
            assert rows(old, _LEFT_AT_SOURCE) == []
            return
        execute(old, f"CREATE EVENT later {_DAILY}")  # as root
        cluster.until(lambda: "Sixfold's own account" in _report(cluster, name)["error"])
        assert rows(new, "SELECT definer FROM information_schema.events") == []
        cluster.must(*start, "--restart")
        execute(old, f"CREATE DEFINER = owner EVENT latest {_DAILY}")
        execute(new, "UPDATE orders SET total = -total WHERE id = 8")
        assert "orders" in _refusal(cluster, "cut-over", name)
        execute(new, "UPDATE orders SET total = -total WHERE id = 8")
        cluster.must("cut-over", name)
        assert rows(new, "SELECT DISTINCT status FROM information_schema.events") == [("ENABLED",)]
        assert rows(new, "SELECT user FROM mysql.user WHERE user = 'stranger'") == rows(new, _APPLIER) == []
        cluster.must("clusters", "delete", name)


def test_a_mysql_source_that_does_not_log_the_database_is_refused(shared_cluster):
    options = ("--log-bin", "--gtid-mode=ON", "--enforce-gtid-consistency", "--binlog-ignore-db=unlogged")
    with plain_server(EngineName.MYSQL, *options) as url:
        with DRIVERS[EngineName.MYSQL].connect(url) as session:
            execute(session, "CREATE DATABASE unlogged")
        refusal = _refusal(shared_cluster, "import", "none", "--from", f"{url.rpartition('/')[0]}/unlogged")
    assert "does not log unlogged" in refusal and "--once" in refusal


def test_an_administrator_cannot_act_as_the_account_of_a_mysql_import(shared_cluster, password_file):
    cluster, account = shared_cluster, "sixfold_import@localhost"
    with shop_source(EngineName.MYSQL) as source, source.connect() as old:
        cluster.must("import", "guarded", "--from", source.url, "--password-file", password_file)
        with _connect(cluster, source, "guarded") as new:
            for statement in (
                f"CREATE DEFINER = {account} PROCEDURE borrowed() SET sql_log_bin = 0",
                f"GRANT {account} TO CURRENT_USER",
                f"CREATE USER borrower DEFAULT ROLE {account}",
                f"RENAME USER {account} TO borrower",
                f"DROP USER {account}",
            ):
                with pytest.raises(pymysql.Error, match="SYSTEM_USER"):
                    execute(new, statement)

            execute(
                old,
                "CREATE DEFINER = owner FUNCTION late() RETURNS int DETERMINISTIC RETURN 7",
                "CREATE DEFINER = owner VIEW later AS SELECT late()",
                "CREATE DEFINER = owner TRIGGER latest BEFORE DELETE ON orders FOR EACH ROW DO 0",
                f"CREATE DEFINER = owner EVENT daily {_DAILY}",
                "ALTER DEFINER = 'owner'@'%' EVENT daily COMMENT 'changed'",
                "CREATE ROLE clerk",
                "SET PASSWORD FOR clerk = 'any'",
                "INSERT INTO orders (id) VALUES (9000)",
            )
            wait_until(
                lambda: rows(new, "SELECT 1 FROM orders WHERE id = 9000"),
                lambda: str(_report(cluster, "guarded")),
                60,
            )
            assert rows(
                new, "SELECT definer FROM information_schema.triggers WHERE trigger_name = 'latest'"
            ) == [("owner@%",)]
            assert not re.search(
                "SET_ANY_DEFINER|GRANT OPTION|CREATE VIEW|TRIGGER|EXECUTE",
                str(rows(new, f"SHOW GRANTS FOR {account}")),
            )

            execute(old, f"CREATE DEFINER = {account} PROCEDURE lent() DO 0")
            wait_until(
                lambda: "import's own account as a definer" in _report(cluster, "guarded")["error"],
                lambda: str(_report(cluster, "guarded")),
                60,
            )
            with pytest.raises(pymysql.Error, match="does not exist"):
                execute(new, "CALL lent()")
        cluster.must("clusters", "delete", "guarded")


def _assert_lag_while_a_commit_is_missing(cluster, name, old, new):
    cluster.until(lambda: _report(cluster, name)["is_catching_up"] is False)
    execute(new, "BEGIN", "UPDATE orders SET total = 0 WHERE id = 7")
    execute(old, "UPDATE orders SET total = -7 WHERE id = 7")
    cluster.until(lambda: _report(cluster, name)["lag_s"] > 0)
    execute(new, "ROLLBACK")
    cluster.until(lambda: _report(cluster, name)["lag_s"] == 0)
    assert rows(new, "SELECT total FROM orders WHERE id = 7") == [(-7,)]


def test_a_single_copy_and_an_abandoned_import_that_lags(shared_cluster, source, password_file):
    cluster, start = shared_cluster, ("--from", source.url, "--password-file", password_file)
    assert not json.loads(cluster.must("import", "once", *start, "--once", "--json"))["follows"]
    assert "already the name" in _refusal(cluster, "import", "once", *start)
    with source.connect() as old:
        with _connect(cluster, source, "once") as new:
            assert contents(new) == contents(old)
        cluster.must("clusters", "delete", "once")
        cluster.must("import", "left", *start)
        with _connect(cluster, source, "left") as new:
            _assert_lag_while_a_commit_is_missing(cluster, "left", old, new)
        if source.engine is EngineName.MYSQL:  # the replica does not receive this transaction
            ((uuid,),) = rows(old, "SELECT uuid()")
            execute(old, f"SET GLOBAL gtid_purged = '+{uuid}:1'")
            cluster.until(lambda: _report(cluster, "left")["lag_s"] > 0)
        execute(
            old, "ALTER USER owner " + ("NOLOGIN" if source.engine is EngineName.POSTGRES else "ACCOUNT LOCK")
        )
        if source.engine is EngineName.POSTGRES:
            assert "--abandon" in _refusal(cluster, "clusters", "delete", "left")
            execute(
                old,
                *cluster.must("cut-over", "left", "--abandon")
                .splitlines()[1]
                .split("there: ")[1]
                .split(";")[:2],
            )
            assert rows(old, _LEFT_AT_SOURCE) == []
        else:
            cluster.must("cut-over", "left", "--abandon")
        cluster.until(lambda: _report(cluster, "left") == {})
        cluster.must("clusters", "delete", "left")


_GATES = (
    """CREATE FUNCTION waits_for(name) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
         WHILE current_setting('session_replication_role') = 'replica'
           AND NOT EXISTS (SELECT FROM pg_database WHERE datname = $1) LOOP PERFORM pg_sleep(0.1); END LOOP;
         RETURN true;
       END $$""",
    "CREATE FUNCTION gate(name) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN public.waits_for($1); END'",
    "CREATE UNLOGGED TABLE fleeting AS SELECT 1 AS id",
    "CREATE TABLE zone (id int PRIMARY KEY, first name CHECK (gate(first)), second name)",
    "CREATE INDEX ON zone (gate(second))",
    "INSERT INTO zone VALUES (1, 'go_rows', 'go_indexes')",
)
"""In the cluster, the last table's row and its index each wait until a database of that name exists."""


def _try_rows(cluster, source, name, query):
    with suppress(DRIVERS[source.engine].error), _connect(cluster, source, name) as session:
        return rows(session, query)
    return []


def _start_copy(cluster, source, name, password_file, *options):
    words = ("import", name, "--from", source.url, "--password-file", password_file, "--no-wait", "--json")
    trust = ["--accept=code of owner"] if source.engine is EngineName.POSTGRES else []  # that of the gates
    id = json.loads(cluster.must(*words, *trust, *options))["operation"]
    cluster.until(lambda: bool(cluster.spec().instances_of(name)))
    return id


def _wait_at_gate(cluster, source, name, statement):
    query = f"SELECT pid, backend_start FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query ~ '{statement}'"
    return wait_until(
        lambda: _try_rows(cluster, source, name, query), lambda: str(operations_of(cluster)), 120, 0.3
    )


def _open_gate(cluster, source, name, gate):
    with _connect(cluster, source, name) as session:
        execute(session, f"CREATE DATABASE {gate} TEMPLATE template0")


def _assert_continued(cluster, id):
    followed = cluster.run("operations", "follow", id, "--json")
    assert followed.returncode == 0 and json.loads(followed.stdout)["attempt"] == 1, followed.stderr
    assert re.search(r"keeps [1-9]", followed.stderr) and "again." not in followed.stderr, followed.stderr
    cluster.until(lambda: not worker_pids(id))


def test_a_copy_from_postgres_continues_on_the_next_writer(shared_cluster, password_file):
    cluster, name, loaded_by = shared_cluster, "continued", "SELECT xmin::text FROM orders WHERE id = 1"
    with shop_source(EngineName.POSTGRES) as source, source.connect() as old:
        execute(old, "SET ROLE owner", *_GATES)
        with writing(source):
            id = _start_copy(cluster, source, name, password_file)
            _wait_at_gate(cluster, source, name, "COPY")
            (transaction,) = _try_rows(cluster, source, name, loaded_by)
            cluster.kill_at_once([cluster.pids()["control"]])
            cluster.must("up", "--detach")
            for statement, gate in (("COPY", "go_rows"), ("CREATE INDEX", "go_indexes")):
                waiting = partial(_wait_at_gate, cluster, source, name, statement)
                before = waiting()
                _kill_writer(cluster, name)
                cluster.until(lambda: waiting() != before)  # noqa: B023
                _open_gate(cluster, source, name, gate)
            _assert_continued(cluster, id)
        assert _try_rows(cluster, source, name, loaded_by) == [transaction]
        assert _try_rows(cluster, source, name, "SELECT id, lo_get(4711) FROM fleeting") == [(1, b"old")]
        assert json.loads(cluster.must("cut-over", name, "--json"))["equal"]
        cluster.must("clusters", "delete", name)


def test_a_copy_from_mysql_continues_on_the_next_writer(shared_cluster, password_file):
    cluster, name = shared_cluster, "continued-mysql"
    with shop_source(EngineName.MYSQL) as source, source.connect() as old:
        execute(
            old,
            "CREATE TABLE zone (id int AUTO_INCREMENT, filler text, KEY (id))",
            "INSERT INTO zone (filler) SELECT repeat('x', 100) FROM orders a, orders b WHERE a.id <= 300",
            "ALTER TABLE zone AUTO_INCREMENT = 7000000",
        )
        with writing(source):
            id = _start_copy(cluster, source, name, password_file)
            wait_until(
                lambda: _try_rows(cluster, source, name, "SELECT 1 FROM zone LIMIT 1"), "a row", 120, 0.05
            )
            signal_worker(id, signal.SIGSTOP)
            _kill_writer(cluster, name)
            signal_worker(id, signal.SIGCONT)
            _assert_continued(cluster, id)
        assert "=7000000" in str(_try_rows(cluster, source, name, "SHOW CREATE TABLE zone"))
        assert json.loads(cluster.must("cut-over", name, "--json"))["equal"]
        cluster.must("clusters", "delete", name)


def test_a_copy_whose_snapshot_is_gone_starts_again(shared_cluster, password_file):
    cluster, name, password = shared_cluster, "again", "stored nowhere"
    Path(password_file).write_text(password)
    with shop_source(EngineName.POSTGRES) as source, source.connect() as old:
        execute(old, f"ALTER ROLE owner PASSWORD '{password}'", "SET ROLE owner", *_GATES)
        id = _start_copy(cluster, source, name, password_file, "--once")
        before = _wait_at_gate(cluster, source, name, "COPY")
        signal_worker(id)
        cluster.until(lambda: _wait_at_gate(cluster, source, name, "COPY") != before)
        execute(
            old,
            "INSERT INTO orders (total) VALUES (0)",
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'owner'",
        )
        for gate in ("go_indexes", "go_rows"):
            _open_gate(cluster, source, name, gate)
        followed = cluster.run("operations", "follow", id)
        assert followed.returncode == 0 and followed.stderr.count("starts again") == 2, followed.stderr
        with _connect(cluster, source, name) as new:
            assert contents(new) == contents(old)
    files = (each for each in cluster.folder.data_dir("control").rglob("*") if each.is_file())
    assert not any(password.encode() in each.read_bytes() for each in files)
    cluster.must("clusters", "delete", name)


def test_the_rds_api_deletes_a_cluster_during_its_first_copy(shared_cluster, password_file):
    cluster, name = shared_cluster, "unwanted"
    with shop_source(EngineName.POSTGRES) as source, source.connect() as old:
        execute(old, "SET ROLE owner", *_GATES)
        _start_copy(cluster, source, name, password_file)
        _wait_at_gate(cluster, source, name, "COPY")
        rds = api_client(cluster)
        rds.delete_db_instance(DBInstanceIdentifier=f"{name}-db1")
        rds.delete_db_cluster(DBClusterIdentifier=name, SkipFinalSnapshot=True)
        cluster.must("operations", "follow", name)
        assert name not in cluster.must("clusters") and rows(old, _LEFT_AT_SOURCE) == []
