"""The sums in a node's status follow a flush without a visit to the other layers."""

from storage_node.layers.coverage import LayerInfo
from storage_node.rpc.status_report import StatusReport
from storage_node.store.history_size import measure_history
from tests.unit.storage_node.branches import Branch, with_source


def test_a_flush_costs_the_status_no_more_with_more_layers(monkeypatch):
    async def visits_after(source: Branch, report: StatusReport, deltas: int) -> int:
        for _ in range(deltas):
            await source.write(1)
            await source.node.compactor.compact(source.segment)
        while source.segment.layers.backlog.deltas > 1:
            await source.node.compactor.compact(source.segment)
            await source.write(1)
        cursor, visited = report.build().cursor, set()
        await source.write(1)

        def visit(info: LayerInfo, name: str) -> object:
            visited.add(id(info))
            return object.__getattribute__(info, name)

        with monkeypatch.context() as patch:
            patch.setattr(LayerInfo, "__getattribute__", visit, raising=False)
            reply = report.build(cursor)
        recounted = StatusReport(source.node).build()
        assert reply.segment[0] == recounted.segment[0] and reply.volume == recounted.volume
        return len(visited)

    async def scene(_, source: Branch) -> None:
        await source.write(2)
        await source.fork()
        assert await visits_after(source, StatusReport(source.node), 80) <= 4
        assert len(source.segment.layers.layers) > 80

    with_source(scene)


def test_the_status_counts_what_a_measurement_finds_and_no_file_that_a_fork_shares():
    async def scene(_, source: Branch) -> None:
        report, layers = StatusReport(source.node), source.segment.layers

        async def history_bytes() -> int:
            reported = next(it.history_bytes for it in report.build().volume if it.volume == source.volume)
            assert reported == (await measure_history(source.node.host, 1000))[source.volume].size_bytes
            return reported

        await source.write(4)
        assert await history_bytes() == (deltas := layers.size_bytes), "an image will turn them into history"
        fork = await source.fork()
        await source.node.compactor.compact(source.segment)
        assert (await history_bytes(), layers.history_bytes(source.log.timeline)) == (0, deltas)
        await source.node.drop_volume(fork.volume)
        assert await history_bytes() == deltas

    with_source(scene)
