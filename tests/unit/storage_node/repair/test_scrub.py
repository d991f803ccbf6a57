"""Bits flip on one of six real nodes with simulated disks, and the scrub detects and repairs each."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Any, cast

import pytest

from storage_node.log import hot_log
from storage_node.metrics import registry_of
from storage_node.node import StorageNode
from storage_node.repair import scrub
from storage_node.repair.scrub import ScrubProgress
from storage_node.rpc.server import StorageService
from storage_node.segment.condition import SegmentHealth
from storage_node.store.segment_store import SegmentStore
from tests.harness.waiting import wait_until_async
from tests.simulation.process import Process
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_disk import SimDisk
from tests.simulation.sim_transport import Network
from tests.simulation.virtual_loop import run
from tests.unit.storage_node.log_model import GROUP, VOLUME, GroupLog, framed
from tests.unit.storage_node.reading import read
from volume.ids import LSN_ZERO, Epoch, SegmentId
from volume.quorum_set import Member, QuorumSet

_NAMES = [f"s{number}" for number in range(1, 7)]
_MEMBERS = tuple(Member(slot, name, f"{name}:1", f"az{slot // 2 + 1}") for slot, name in enumerate(_NAMES))
_PAGES = 40
_ONE = Epoch(1)


class SixNodes:
    """A group on six nodes with identical content."""

    def __init__(self, seed: int = 1) -> None:
        self.rng = random.Random(seed)
        self.network = Network(self.rng)
        self.log = GroupLog()
        self.nodes: dict[str, StorageNode] = {}
        self.disks = {name: SimDisk(self.rng) for name in _NAMES}

    async def start(self) -> None:
        for slot, name in enumerate(_NAMES):
            node = await self.start_node(name)
            await node.create_segment(VOLUME, SegmentId(GROUP, slot), QuorumSet(1, _MEMBERS))
            await node.host.segment(VOLUME, GROUP).promise(_ONE)
            await node.host.segment(VOLUME, GROUP).install(self.log.timeline, LSN_ZERO)

    async def start_node(self, name: str) -> StorageNode:
        host = self.network.host(name, Process(name))
        node = StorageNode(name, "az1", self.disks[name], host, SimClock(), self.rng)
        await node.open()
        await host.serve(f"{name}:1", StorageService(node).handlers())
        node.start()
        self.nodes[name] = node
        return node

    async def restart(self, name: str) -> StorageNode:
        self.network.kill(name)
        await self.nodes[name].stop()
        self.disks[name] = self.disks[name].durable_copy()
        return await self.start_node(name)

    async def stop(self) -> None:
        for name, node in self.nodes.items():
            self.network.kill(name)
            await node.stop()
        assert not self.network.bugs, self.network.bugs

    async def append(self, *pages: int) -> None:
        frames = [framed([self.log.write(page)]) for page in pages]
        for node in self.nodes.values():
            await node.host.sync_segments(await node.append(VOLUME, _ONE, frames, self.log.end, LSN_ZERO))

    async def fill(self) -> None:
        """Write two layers, and more log in memory."""
        for _ in range(2):
            await self.append(*range(1, _PAGES + 1))
            for node in self.nodes.values():
                await node.flusher.flush(node.host.segment(VOLUME, GROUP))
        await self.append(*range(1, 11))

    def segment(self, name: str) -> SegmentStore:
        return self.nodes[name].host.segment(VOLUME, GROUP)

    def files(self, name: str, kind: str) -> list[str]:
        return [path for path in self.disks[name].paths() if path.endswith(kind)]

    async def scrubbed(self, name: str) -> ScrubProgress:
        node = self.nodes[name]
        node.scrub.start()
        await wait_until_async(lambda: not node.scrub.report.running, interval_s=0.01)
        return node.scrub.report

    def check(self, name: str) -> None:
        segment, end = self.segment(name), self.log.end
        assert (segment.failed, segment.chain.durable_scl) == (None, end)
        for page in range(1, _PAGES + 1):
            assert read(segment, page, end, end) == self.log.page_at(page, end)


def _with_six(work: Callable[[SixNodes], Awaitable[None]], seed: int = 1) -> None:
    async def main() -> None:
        six = SixNodes(seed)
        await six.start()
        await six.fill()
        await work(six)
        await six.stop()

    run(main())


def test_a_scrub_of_healthy_disks_reads_everything_and_finds_nothing() -> None:
    async def work(six: SixNodes) -> None:
        report = await six.scrubbed("s1")
        stored = [*six.files("s1", ".layer"), *six.files("s1", ".log")]
        assert report.bytes_total == sum(len(six.disks["s1"].read_all(path)) for path in stored)
        assert report.bytes_done == report.bytes_total
        assert (report.number, report.layers, report.frames) == (1, 2, 2 * _PAGES + 10)
        assert (report.found, report.mended, report.running) == ([], [], False)
        assert (await six.scrubbed("s1")).number == 2

    _with_six(work)


@pytest.mark.seeds(4)
@pytest.mark.parametrize("kind", [".layer", ".log", "manifest", "node"])
def test_a_flipped_bit_is_detected_reported_and_repaired(kind: str, seed: int) -> None:
    async def work(six: SixNodes) -> None:
        path = six.rng.choice(six.files("s1", kind))
        six.disks["s1"].flip_bit(path)
        report = await six.scrubbed("s1")
        assert len(report.found) == len(report.mended) == 1, report
        assert path.rpartition("/")[2] in report.found[0], "the line names the file"
        assert report.mended[0].startswith(report.found[0])
        six.check("s1")
        again = await six.scrubbed("s1")
        assert again.found == []
        await six.restart("s1")
        six.check("s1")

    _with_six(work, seed)


def test_a_corrupt_layer_costs_the_segment_until_a_peers_layers_are_there() -> None:
    async def work(six: SixNodes) -> None:
        layer = six.files("s3", ".layer")[0]
        six.disks["s3"].flip_bit(layer)
        report = await six.scrubbed("s3")
        assert report.found[0].startswith("pg0/c of volume 7: ")
        assert "replaced by a peer's layers" in report.mended[0]
        assert layer not in six.disks["s3"].paths()

    _with_six(work)


def test_corruption_appears_in_the_metrics() -> None:
    async def work(six: SixNodes) -> None:
        registry = registry_of(six.nodes["s1"])
        assert registry.get_sample_value("sixfold_scrub_bytes_total") == 0
        six.disks["s1"].flip_bit(six.files("s1", "manifest")[0])
        report = await six.scrubbed("s1")
        assert registry.get_sample_value("sixfold_scrub_damage_total") == 1
        read = registry.get_sample_value("sixfold_scrub_bytes_total") or 0
        assert 0 < read <= report.bytes_total

    _with_six(work)


def test_a_corrupt_log_file_goes_once_all_of_it_is_in_layers() -> None:
    async def work(six: SixNodes) -> None:
        (damaged,) = six.files("s1", ".log")
        six.disks["s1"].flip_bit(damaged)
        await six.scrubbed("s1")
        assert damaged not in six.disks["s1"].paths()
        assert six.segment("s1").flushed_lsn == six.log.end
        await six.append(1)
        six.check("s1")

    _with_six(work)


def test_a_layer_that_is_not_there_is_corruption_as_well() -> None:
    async def work(six: SixNodes) -> None:
        for layer in six.files("s1", ".layer"):
            six.disks["s1"].remove(layer)
        report = await six.scrubbed("s1")
        assert len(report.found) == len(report.mended) == 1
        six.check("s1")

    _with_six(work)


def test_a_new_manifest_still_names_corrupt_layers() -> None:
    async def work(six: SixNodes) -> None:
        six.disks["s1"].open(six.files("s1", ".layer")[0]).truncate(100)
        for name in _NAMES[1:]:
            six.network.kill(name)
        await six.restart("s1")
        assert six.segment("s1").condition.health is SegmentHealth.CORRUPT
        await six.segment("s1").join(QuorumSet(2, _MEMBERS), _ONE)
        await six.restart("s1")
        assert six.segment("s1").condition.health is SegmentHealth.CORRUPT, (
            "it does not take what is left of it for all of it"
        )

    _with_six(work)


def test_a_manifest_that_was_never_written_is_detected() -> None:
    async def work(six: SixNodes) -> None:
        (path,) = six.files("s1", "manifest")
        old = six.disks["s1"].read_all(path)
        await six.segment("s1").promise(Epoch(2))
        await six.disks["s1"].replace(path, old)
        report = await six.scrubbed("s1")
        assert "promised, known_vdl as it was before" in report.found[0]
        assert len(report.mended) == 1
        assert (await six.restart("s1")).host.segment(VOLUME, GROUP).chain.promised == 2

    _with_six(work)


def test_scrubs_on_all_nodes_leave_the_group_its_quorum(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each of six copies is corrupt in another place.

    If all were taken out of service at once, none could be repaired.
    """
    monkeypatch.setattr(scrub, "_NO_PROGRESS_S", 5.0)

    async def work(six: SixNodes) -> None:
        for name in _NAMES:
            six.disks[name].flip_bit(six.files(name, ".layer")[0])
        scrubs = asyncio.gather(*(six.scrubbed(name) for name in _NAMES))
        while not scrubs.done():
            await asyncio.sleep(0.005)
            assert sum(six.segment(name).failed is None for name in _NAMES) >= 3
        assert all(report.found for report in await scrubs)

    _with_six(work)


def test_corruption_is_left_in_service_while_too_few_others_serve(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scrub, "_NO_PROGRESS_S", 2.0)

    async def work(six: SixNodes) -> None:
        for name in ("s4", "s5"):
            six.network.kill(name)
        six.disks["s1"].flip_bit(six.files("s1", ".layer")[0])
        report = await six.scrubbed("s1")
        assert report.found[0].endswith(
            "not repaired: the segment still serves, because only 3 other copies do"
        )
        assert (report.mended, six.segment("s1").failed) == ([], None)

    _with_six(work)


def test_a_segment_that_cannot_be_repaired_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(six: SixNodes) -> None:
        six.segment("s1").condition.fail("hot log: [Errno 5] Input/output error")
        report = await six.scrubbed("s1")
        assert report.found == [
            "pg0/a of volume 7: hot log: [Errno 5] Input/output error; "
            "not repaired: hot log: [Errno 5] Input/output error"
        ]

    _with_six(work)


@pytest.mark.seeds(2)
def test_nothing_that_is_being_written_is_taken_for_corruption(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hot_log, "_FILE_BYTES", 3_000)

    async def work(six: SixNodes) -> None:
        async def load() -> None:
            for _ in range(40):
                await six.append(*six.rng.sample(range(1, _PAGES + 1), 5))
                if six.rng.random() < 0.3:
                    for node in six.nodes.values():
                        await node.flusher.flush(node.host.segment(VOLUME, GROUP))
                        node.flusher.release_log()

        loading = asyncio.create_task(load())
        while not loading.done():
            report = await six.scrubbed("s1")
            assert report.found == []
        await loading
        assert six.nodes["s1"].scrub.report.number > 3
        six.check("s1")

    _with_six(work, seed)


def test_a_scrub_starts_automatically_once_a_day(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scrub, "EVERY_S", 10.0)

    async def work(six: SixNodes) -> None:
        await asyncio.sleep(45)
        assert all(3 <= node.scrub.report.number <= 5 for node in six.nodes.values())

    _with_six(work)


def test_a_running_scrub_is_not_restarted() -> None:
    async def work(six: SixNodes) -> None:
        node = six.nodes["s1"]
        node.scrub.start()
        node.scrub.start()
        assert (node.scrub.report.number, node.scrub.report.running) == (1, True)
        await asyncio.sleep(1)
        assert (node.scrub.report.number, node.scrub.report.running) == (1, False)

    _with_six(work)


class TickingClock:
    """A clock that advances by a millisecond at each reading, and records its sleeps."""

    def __init__(self) -> None:
        self.at = 0.0
        self.rests: list[float] = []

    def now(self) -> float:
        return self.at

    def monotonic(self) -> float:
        self.at += 0.001
        return self.at

    async def sleep(self, seconds: float) -> None:
        self.rests.append(round(seconds, 6))


@pytest.mark.parametrize(
    ("why", "slow", "served", "factor"),
    [
        ("somebody waits, and no client", False, False, 0),
        ("clients are served", False, True, scrub._SLEEP_FACTOR),
        ("the daily one", True, False, scrub._SLOW_SLEEP_FACTOR),
        ("the daily one, and clients", True, True, scrub._SLOW_SLEEP_FACTOR),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_a_scrub_sleeps_after_each_slice(why: str, slow: bool, served: bool, factor: int) -> None:
    clock = TickingClock()
    node = StorageNode(
        "s1", "az1", SimDisk(random.Random(1)), cast(Any, None), cast(Any, clock), random.Random(1)
    )
    node.scrub._slow = slow
    for size in (*[1] * 3 * scrub._SLICE_STEPS, scrub._SLICE_BYTES):
        node.host.batches += served
        await node.scrub._step(size)
    assert clock.rests[1:] == [round(factor * 0.001, 6)] * 3
