"""Two hosts, with the README's commands."""

import psycopg
import pytest

from tests.harness.hosts import connect, hosts, needs_root
from tests.harness.joining import create_deployment


@needs_root
@pytest.mark.timeout(400)
def test_a_machine_joins_and_has_the_row() -> None:
    with hosts(2) as (a, b):
        password = create_deployment(a)
        with connect([a], password) as session:
            session.execute("CREATE TABLE t AS SELECT 'first' AS word")
        token = a.must("machines", "invite").strip()
        joining = ("machines", "join", a.address, "--az", "az2", "--detach")

        wrong = b.run(*joining, env={"SIXFOLD_TOKEN": f"x{token}"})
        assert wrong.returncode == 1 and "token" in wrong.stderr and not (b.folder / "cluster.json").exists()
        printed = b.must(*joining, stdin=token)
        assert f"@{a.address}:5440,{b.address}:5440/main" in printed and password not in printed

        assert "first" in b.must("sql", "--reader", "SELECT word FROM t")
        with connect([b], password) as session:  # the writer is on the other host
            session.execute("INSERT INTO t VALUES ('second')")
        with pytest.raises(psycopg.OperationalError, match="password"):
            connect([a], "")
