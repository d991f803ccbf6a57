"""The number of a node's series does not grow with its segments."""

from storage_node import metrics
from tests.unit.volume_client.volume_world import SEGMENT_BYTES, VOLUME, World, in_world, page, soon
from volume.limits import PAGE_SIZE_BYTES


def test_many_segments_share_their_series(monkeypatch) -> None:
    monkeypatch.setattr(metrics, "SERIES_MAX", 2)

    async def scenario(world: World) -> None:
        node, pages = world.nodes["a"], SEGMENT_BYTES // PAGE_SIZE_BYTES
        registry = metrics.registry_of(node)

        def series(name: str) -> dict[str, float]:
            return {
                it.labels["segment"]: it.value
                for each in registry.collect()
                for it in each.samples
                if it.name == name
            }

        assert series("sixfold_scl") == {"pg0/a": 0}
        volume = await world.open("w")
        await volume.grow(3 * pages)
        lsn = volume.commit({1 + n * pages: page(f"{n}") for n in range(3)})
        await soon(lambda: series("sixfold_scl") == {"all": lsn})
        await volume.close()
        segments = list(node.host.segments.values())
        for each in segments:
            await each.flush()
        assert series("sixfold_layer_bytes")["all"] == sum(it.layers.size_bytes for it in segments) > 0
        for each in segments[1:]:
            await node.drop_segment(VOLUME, each.id.group, 2)
        assert list(series("sixfold_scl")) == ["pg0/a"]

    in_world(scenario)
