"""psycopg and asyncpg."""

from datetime import UTC, date, datetime
from decimal import Decimal
from uuid import UUID

import asyncpg
import psycopg
import pytest
from psycopg.types.json import Jsonb

from tests.harness.postgres_database import Database

VALUES = {
    "smallint": -7,
    "bigint": 2**62,
    "numeric": Decimal("12345678901234567890.123456789"),
    "double precision": 0.1,
    "boolean": True,
    "text": "Zoë \N{SNOWMAN}",
    "bytea": bytes(range(256)),
    "date": date(2024, 2, 29),
    "timestamptz": datetime(2024, 2, 29, 12, 30, 0, 123456, UTC),
    "uuid": UUID(int=6),
    "integer[]": [1, None, 3],
}


def test_psycopg_values_come_back(database: Database) -> None:
    with psycopg.connect(database.conninfo) as connection:
        for binary in (False, True):
            cursor = connection.cursor(binary=binary)
            for name, value in VALUES.items():
                assert cursor.execute(f"SELECT %s::{name}", (value,)).fetchone() == (value,)
        assert connection.execute("SELECT %s::jsonb", (Jsonb({"a": [1]}),)).fetchone() == ({"a": [1]},)


def test_psycopg_transactions_pipeline_and_copy(database: Database) -> None:
    with psycopg.connect(database.conninfo) as connection:
        connection.execute("CREATE TABLE t (a int PRIMARY KEY, b text)")
        with connection.cursor().copy("COPY t FROM STDIN") as copy:
            for number in range(1000):
                copy.write_row((number, f"row {number}"))
        with pytest.raises(psycopg.errors.UniqueViolation), connection.transaction():
            connection.execute("INSERT INTO t VALUES (5000, ''), (0, '')")
        with connection.pipeline():
            connection.cursor().executemany("UPDATE t SET b = %s WHERE a = %s", [("new", 1), ("new", 2)])
        with connection.cursor("on_the_server") as cursor:
            cursor.itersize = 100
            assert len(list(cursor.execute("SELECT * FROM t"))) == 1000
        assert connection.execute("SELECT count(*) FROM t WHERE b = 'new'").fetchone() == (2,)


def test_psycopg_notifications(database: Database) -> None:
    with psycopg.connect(database.conninfo, autocommit=True) as connection:
        connection.execute("LISTEN news")
        connection.execute("NOTIFY news, 'hello'")
        assert [each.payload for each in connection.notifies(timeout=10, stop_after=1)] == ["hello"]


async def test_asyncpg_values_come_back(database: Database) -> None:
    connection = await asyncpg.connect(database.url("postgres"))
    for name, value in VALUES.items():
        assert await connection.fetchval(f"SELECT $1::{name}", value) == value
    await connection.close()


async def test_asyncpg_pool_copy_and_cursor(database: Database) -> None:
    async with asyncpg.create_pool(database.url("postgres"), min_size=1, max_size=3) as pool:
        await pool.execute("CREATE TABLE t (a int PRIMARY KEY, b text)")
        async with pool.acquire() as connection:
            await connection.copy_records_to_table("t", records=[(n, f"row {n}") for n in range(1000)])
            async with connection.transaction(isolation="serializable", readonly=True):
                assert len([row async for row in connection.cursor("SELECT * FROM t ORDER BY a")]) == 1000
        with pytest.raises(asyncpg.UniqueViolationError):
            await pool.execute("INSERT INTO t VALUES ($1, $2)", 1, "again")
        assert await pool.fetchval("SELECT sum(a) FROM t") == 499_500
