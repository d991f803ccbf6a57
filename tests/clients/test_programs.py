"""psql, pgbench and pg_dump."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.postgres_database import Database

SHOP = (Path(__file__).parent / "shop.sql").read_text()


@pytest.mark.parametrize(
    ("command", "shows"),
    [
        (r"\l", ["main|sixfold|UTF8"]),
        (r"\d", ["public|customer|table|sixfold", "public|receipt|sequence|sixfold", "public|spent|view"]),
        (r"\dt+", ["public|purchase|table|sixfold|permanent|heap", "what somebody bought"]),
        (r"\d customer", ["id|integer||not null|generated always as identity", '"customer_name_key" UNIQUE']),
        (r"\d+ purchase", ["purchase_details", "FOREIGN KEY (customer_id)", "log_purchase AFTER INSERT"]),
        (r"\d+ event", ["Partition key: RANGE (at)", "event_2024 FOR VALUES"]),
        (r"\di", ["public|purchase_pkey|index|sixfold|purchase"]),
        (r"\dv+", ["public|spent|view|sixfold"]),
        (r"\df", ["public|log_purchase|trigger"]),
        (r"\dT", ["public|size"]),
        (r"\dD", ["public|price|numeric(12,2)"]),
        (r"\dn", ["public|"]),
        (r"\du", ["sixfold|Superuser, Create role, Create DB, Replication, Bypass RLS"]),
        (r"\dx", ["plpgsql|1.0|pg_catalog"]),
        (r"\sf log_purchase", ["RETURNS trigger"]),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_psql_describes(shop: Database, command: str, shows: list[str]) -> None:
    answer = shop.run("psql", "-X", "-A", "-c", command)
    for part in shows:
        assert part in answer


@pytest.fixture(scope="module")
def shop(server: Database) -> Iterator[Database]:
    """For tests that only look: a database of its own, filled once."""
    server.psql("CREATE DATABASE shop")
    shop = server.named("shop")
    shop.psql(SHOP)
    yield shop
    server.psql("DROP DATABASE shop")


def test_copy_in_and_out(database: Database) -> None:
    rows = "1\tx\\ty\n2\t\\N\n"
    script = f"CREATE TABLE t (a int, b text);\nCOPY t FROM STDIN;\n{rows}\\.\nCOPY t TO STDOUT;\n"
    assert database.psql(script) == rows
    assert database.psql(r"\copy t to pstdout with (format csv, header)") == "a,b\n1,x\ty\n2,\n"


def test_pgbench(database: Database) -> None:
    database.run("pgbench", "-i", "-s", "1", "-q")
    for mode in ("simple", "extended", "prepared"):
        answer = database.run("pgbench", "-n", "-M", mode, "-c", "4", "-t", "25")
        assert "number of transactions actually processed: 100/100" in answer
        assert "number of failed transactions: 0" in answer
    sums = "SELECT (SELECT sum(delta) FROM pgbench_history), (SELECT sum(abalance) FROM pgbench_accounts),"
    sums += " (SELECT sum(tbalance) FROM pgbench_tellers), (SELECT count(*) FROM pgbench_history)"
    deltas, accounts, tellers, count = database.psql(sums).strip().split("|")
    assert deltas == accounts == tellers
    assert count == "300"


def test_pg_dump_into_another_database(shop: Database) -> None:
    dump = shop.run("pg_dump")
    shop.psql("CREATE DATABASE restored")
    restored = shop.named("restored")
    try:
        restored.psql(dump)
        assert _lines(restored.run("pg_dump")) == _lines(dump)
        assert restored.psql("SELECT * FROM spent ORDER BY name") == "Ada|100010.49\nZoë|0.01\n"
    finally:
        shop.psql("DROP DATABASE restored")


def _lines(dump: str) -> list[str]:
    """Without the key of \\restrict, which is new for each dump."""
    return [line for line in dump.splitlines() if not line.startswith(("\\restrict", "\\unrestrict"))]
