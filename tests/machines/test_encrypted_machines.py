"""An encrypted cluster on three machines: each names its own key, and the key changes machine by machine."""

import json
import secrets

import psycopg
import pytest

from tests.harness.hosts import connect, hosts, needs_root, poll_until
from tests.harness.joining import create_deployment, is_settled, join
from tests.harness.plaintext import MARK, places_with_mark

pytestmark = [needs_root, pytest.mark.long]


def _can_insert(among, password: str) -> bool:
    try:
        with connect(among, password) as connection:
            connection.execute("INSERT INTO secret VALUES (%s)", [MARK])
    except psycopg.OperationalError:
        return False
    return True


def test_machines_join_with_the_key_and_change_it_one_by_one(tmp_path) -> None:
    old, new, backup = tmp_path / "old.key", tmp_path / "new.key", str(tmp_path / "backup")
    new.write_text(secrets.token_hex(32))
    with hosts(3, logs=tmp_path / "logs") as (a, b, c):
        password = create_deployment(a, "--master-key-file", str(old))
        with connect([a], password) as connection:
            connection.execute("CREATE TABLE secret AS SELECT %s::text AS note", [MARK])
        a.must("backups", "enable", backup)
        token = {"SIXFOLD_TOKEN": a.must("machines", "invite").strip()}
        joining = ("machines", "join", a.address, "--az", "az2", "--detach")
        assert "is encrypted" in b.run(*joining, env=token).stderr
        assert "wrong master key" in b.run(*joining, "--master-key-file", str(new), env=token).stderr
        b.must(*joining, "--master-key-command", f"cat {old}", env=token)
        join(a, c, "az3", "--master-key-file", str(old))
        poll_until(
            lambda: is_settled(a, 3) and a.status()["metadata"]["store"] == "etcd", "etcd", interval_s=2.0
        )

        b.must("security", "rotate-key", "--master-key-file", str(new))
        poll_until(lambda: "rotate-key" in a.must("status"), "a warning about different keys")
        c.must("security", "rotate-key", "--master-key-file", str(new))
        poll_until(
            lambda: len(a.status()["metadata"]["members"]) == 3, "three control planes", interval_s=2.0
        )
        a.kill()
        poll_until(lambda: _can_insert([b, c], password), "a writer")
        b.must("backups", "show", "--wait")
        poll_until(
            lambda: (now := b.status())["backup"]["master_key"] == now["master_key"], "the backup's new key"
        )
        checked = c.must("backups", "verify", backup, "--no-restore", "--json")
        assert not json.loads(checked)["problems"]
        assert not places_with_mark(a.home.parent) | places_with_mark(tmp_path)
