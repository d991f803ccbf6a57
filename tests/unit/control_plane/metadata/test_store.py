"""The contract that every store must fulfil."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.metadata.store import Conflict, Store
from tests.harness.etcd import LONG_LEASE_S, connect, one_etcd


@pytest.fixture(params=["sqlite", "etcd"])
async def store(request, tmp_path: Path) -> AsyncIterator[Store]:
    async with AsyncExitStack() as stack:
        leading = None
        if request.param == "etcd":
            store = await connect(await stack.enter_async_context(one_etcd(tmp_path)))
            leading = await store.lead("control", LONG_LEASE_S)
        else:
            store = SqliteStore(tmp_path / "metadata.db")
        yield store
        assert store.leads() and not (leading and leading.done())
        await store.close()
        assert leading is None or leading.done()


async def test_a_large_state_is_one_write(store: Store) -> None:
    large = {f"key/{number}": bytes(1000) for number in range(4000)}
    revision = await store.write(large, (await store.read())[1])
    assert await store.read() == (large, revision)


async def test_a_write_changes_only_its_keys(store: Store) -> None:
    _, revision = await store.read()
    revision = await store.write({"a": b"1", "b": b"2", "c": b"3"}, revision)
    revision = await store.write({"a": None, "b": b""}, revision)
    assert await store.read() == ({"b": b"", "c": b"3"}, revision)


async def test_a_write_that_has_missed_another_is_refused(store: Store) -> None:
    _, old = await store.read()
    new = await store.write({"a": b"1"}, old)
    with pytest.raises(Conflict):
        await store.write({"b": b"2"}, old)
    assert await store.read() == ({"a": b"1"}, new)
