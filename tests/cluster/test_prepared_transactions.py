"""A prepared transaction survives a crash at any step of the checkpoint that writes its state file."""

import pytest

from tests.harness.engine_host import EngineHost

_SETTINGS = {"max_prepared_transactions": "5", "wal_keep_size": "64MB"}


async def _prepare(session, name):
    await session.execute(f"INSERT INTO t VALUES ('{name}'); PREPARE TRANSACTION '{name}'")


@pytest.mark.parametrize("missing_bytes", [0, 4, 10_000], ids=["whole", "without its checksum", "empty"])
async def test_prepared_transactions_survive_an_unfinished_checkpoint(host_folder, missing_bytes):
    async with EngineHost(host_folder) as host:
        await host.start(**_SETTINGS)
        await host.sql("CREATE TABLE t (name text)")
        control, folder = host.volume / "data/global/pg_control", host.volume / "data/pg_twophase"
        async with await host.connect() as session:
            await session.execute("BEGIN")
            await _prepare(session, "before")
            await session.execute("BEGIN; SELECT pg_current_xact_id()")
            await host.sql("CHECKPOINT")
            last_checkpoint, complete = control.read_bytes(), set(folder.iterdir())
            await _prepare(session, "across")
            await host.sql("SELECT pg_current_xact_id()")  # PostgreSQL handles the very next ID correctly
            await session.execute("BEGIN")
            await _prepare(session, "after")
        await host.sql("CHECKPOINT")
        await host.kill()
        control.write_bytes(last_checkpoint)
        unfinished = set(folder.iterdir()) - complete
        assert (len(complete), len(unfinished)) == (1, 2)
        for file in unfinished:
            file.write_bytes(file.read_bytes()[: -missing_bytes or None])

        await host.start(**_SETTINGS)
        for name in ("before", "across", "after"):
            await host.sql(f"COMMIT PREPARED '{name}'")
        assert await host.sql("SELECT name FROM t ORDER BY 1") == [("across",), ("after",), ("before",)]
