"""A multi-writer cluster with one writer on each of three machines."""

import random
import shutil
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from itertools import cycle
from pathlib import Path

import pymysql
import pytest

from runtime.network.addresses import host_and_port
from tests.harness import mysql_dialect
from tests.harness.dialects import contents, differences
from tests.harness.hosts import hosts, needs_root
from tests.harness.joining import create_deployment, is_settled, join
from tests.harness.ledger import Ledger, Load, until_acknowledged
from tests.harness.waiting import wait_until

pytestmark = [needs_root, pytest.mark.timeout(1200)]

_PORT = 3340
_OPTIONS = ("--writers", "3", "--set", mysql_dialect.LITTLE_MEMORY)
_WAIT_S = 180


class _Group:
    """The hosts of a multi-writer cluster, and the ledger of its clients."""

    def __init__(self, machines, password):
        self.machines = machines
        self.password = password
        self.ledger = Ledger(partial(self.connect, machines[0].address), several_writers=True)

    def connect(self, host, port=_PORT):
        connection = mysql_dialect.connect(host, port, 5, self.password)
        connection._read_timeout = 30  # a machine without power closes no connection
        return connection

    def fresh(self, address):
        connection = self.connect(*host_and_port(address))
        connection.execute("SET group_replication_consistency = 'BEFORE'")
        return connection

    def until_writing(self, among):
        """Wait until each of these hosts has one writer, and no other host has any. Returns their addresses."""

        def addresses():
            status = among[0].status()
            writing = (status.get("writer_group") or {}).get("writing", ())
            found = [it["sql_address"] for it in status.get("instances", ()) if it["id"] in writing]
            return (
                sorted(host_and_port(it)[0] for it in found) == sorted(it.address for it in among) and found
            )

        return wait_until(addresses, lambda: f"writers: {among[0].run('status').stdout}", _WAIT_S, 1.0)

    @contextmanager
    def loaded(self):
        """Clients write through every machine's endpoint. Afterwards all members must equal the ledger."""
        addresses = cycle(it.address for it in self.machines)
        self.ledger.connect = lambda: self.connect(next(addresses))
        load = Load(self.ledger, random.Random(1), 0.1)
        until_acknowledged(self.ledger, 20)
        yield
        members = self.until_writing(self.machines)
        until_acknowledged(self.ledger, 20)
        load.stop()
        for address in members:
            self.ledger.connect = partial(self.fresh, address)
            assert self.ledger.verify()
            with self.fresh(members[0]) as first, self.fresh(address) as own:
                assert not differences(contents(first), contents(own))


def _lose_power(machines):
    restores = [each.cut() for each in machines]
    for each in machines:
        each.kill()
    return restores


def _secrets_shown(group):
    """Return the logs and command lines that contain the administrator's or the members' password."""
    processes = [Path("/proc", str(pid)) for each in group.machines for pid in each.pids()]
    engine = next(each for each in processes if (each / "comm").read_text() == "mysqld\n")
    secrets = (group.password.encode(), (engine / "cwd/replica-password").read_bytes().strip())
    logs = [file for each in group.machines for file in each.folder.glob("*/log/*")]
    assert any(each.name == "mysql.log" for each in logs)
    found = []
    for file in (*logs, *(each / "cmdline" for each in processes)):
        with suppress(FileNotFoundError, ProcessLookupError):
            found += [file for each in secrets if each in file.read_bytes()]
    return found


@contextmanager
def _on_three_machines(logs, *key):
    with hosts(3, logs) as (a, b, c):
        group = _Group([a, b, c], create_deployment(a, *_OPTIONS, *key))
        group.ledger.set_up()
        with group.loaded():
            join(a, b, "az2", *key)
            join(a, c, "az3", *key)
            wait_until(lambda: is_settled(a, 3), "the copies to move", _WAIT_S, 1.0)
        wait_until(lambda: len(a.status()["metadata"]["members"]) == 3, "three control planes", _WAIT_S, 1.0)
        yield group


@pytest.mark.nightly
def test_writers_outlive_the_loss_of_one_machine_and_of_all(tmp_path):
    with _on_three_machines(tmp_path / "logs") as group:
        a, b, c = group.machines
        with group.loaded():
            sessions = [group.connect(b.address) for _ in range(9)]
            relayed = next(
                it for it in sessions if it.execute("SELECT @@report_host").fetchone() == (a.address,)
            )
            relayed._read_timeout = _WAIT_S
            (restore,) = _lose_power([a])
            with pytest.raises(pymysql.OperationalError) as failure:
                relayed.execute("SELECT 1")
            assert "timed out" not in str(failure.value)
            for number, address in enumerate(group.until_writing([b, c])):
                with group.fresh(address) as connection:
                    connection.execute(f"CREATE TABLE t{number} (n int PRIMARY KEY)")
            until_acknowledged(group.ledger, 50)
            restore()
            a.must("up", "--detach", "--listen", a.address, *_OPTIONS)
        with group.loaded():
            for restore in _lose_power([a, b, c]):
                restore()
            for each in (c, b):
                each.must("up", "--detach")
            wait_until(lambda: "`sixfold up` on m1" in b.run("status").stdout, "the advice", _WAIT_S, 1.0)
            a.must("up", "--detach")

        with group.connect(c.address) as connection:
            kinds = (
                "SELECT DISTINCT connection_type FROM performance_schema.threads WHERE processlist_user = %s"
            )
            assert connection.execute(kinds, ["sixfold_replica"]).fetchall() == [("SSL/TLS",)]
            assert connection.execute("SELECT @@group_replication_ssl_mode").fetchone() == ("VERIFY_CA",)
        assert not _secrets_shown(group)


@pytest.mark.nightly
def test_an_encrypted_group_is_copied_backtracked_and_repaired(tmp_path):
    key, backup = ("--master-key-file", str(tmp_path / "key")), str(tmp_path / "backup")
    with _on_three_machines(tmp_path / "logs", *key) as group:
        a, b, c = group.machines
        b.must("clone", "copy")
        b.must("backups", "enable", backup, "--wait")
        b.must("restore", "--from", backup, *key, "restored")
        for name in ("copy", "restored"):
            count = c.must("sql", "--cluster", name, "SELECT concat('rows=', count(*), '.') FROM ledger")
            assert f"rows={len(group.ledger.acknowledged)}." in count
            c.must("clusters", "delete", name)
        before = datetime.now(UTC).isoformat()
        c.must("sql", "DROP TABLE ledger")
        a.must("backtrack", before)
        with group.loaded():
            pass
        _check_a_writer_rejoins_after_a_partition_and_moves_to_a_new_machine(group, key)


def _check_a_writer_rejoins_after_a_partition_and_moves_to_a_new_machine(group, key):
    a, b, c = group.machines
    with group.loaded():
        reconnect = c.cut_from([a, b])
        group.until_writing([a, b])
        until_acknowledged(group.ledger, 20)
        reconnect()
    with group.loaded():
        c.kill()
        shutil.rmtree(c.folder)
        a.must("machines", "remove", "m3", "--lost")
        until_acknowledged(group.ledger, 20)
        join(a, c, "az3", *key)
    assert "fixes the number of writers" in a.run("up", "--detach", "--writers", "5").stderr
    assert "neither readers nor failover" in b.run("instances", "add").stderr


@pytest.mark.long
def test_a_group_on_loopback_gets_the_password_with_its_address(tmp_path):
    with hosts(1, tmp_path / "logs") as (a,):
        a.must("up", "--detach", *_OPTIONS)
        a.must("sql", "CREATE TABLE t (n int PRIMARY KEY); INSERT INTO t VALUES (7)")
        group = _Group([a], create_deployment(a))
        for address in group.until_writing([a, a, a]):
            with group.fresh(address) as connection:
                assert connection.execute("SELECT n FROM t").fetchall() == [(7,)]
            with pytest.raises(pymysql.OperationalError, match="Access denied"):
                mysql_dialect.connect(*host_and_port(address), 5, "wrong")
        _check_members_compare_their_tables_over_verified_tls(a, group)


def _check_members_compare_their_tables_over_verified_tls(host, group):
    addresses = {each["id"]: each["sql_address"] for each in host.status()["instances"]}
    with group.fresh(addresses["db2"]) as session:
        session.execute("SET innodb_ft_enable_stopword = OFF")
        session.execute("CREATE TABLE words (id int PRIMARY KEY, body text, FULLTEXT (body))")
    wait_until(
        lambda: any(
            "stopword settings of main.words" in each["state"] for each in host.status()["instances"]
        ),
        "db2 to find the difference",
        _WAIT_S,
        1.0,
    )
