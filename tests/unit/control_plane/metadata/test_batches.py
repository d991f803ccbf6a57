import asyncio

from control_plane.metadata.batches import ChangeBatcher
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.state import rules
from volume.errors import InvalidRequest


async def test_concurrent_changes_share_a_write_and_a_refusal_affects_only_its_own(tmp_path):
    store = SqliteStore(tmp_path / "metadata.db")
    batches = ChangeBatcher(Metadata(store))

    def create(name, size):
        return batches.change(lambda state: rules.create_volume(state, name, size))

    _, refused, last = await asyncio.gather(
        create("a", 1), create("b", 0), create("c", 1), return_exceptions=True
    )
    assert isinstance(refused, InvalidRequest)
    assert [each.name for each in last.volumes()] == ["a", "c"]
    assert (await store.read())[1] == 1
    await store.close()
