"""The control plane's retention through weeks of virtual time, on six nodes that share one disk.

The control plane, the RPCs, and the nodes' status and measurements are real. Layers have no files, and a fixed rule stands
in for compaction: some deltas get an image, some images are merged, and what lies below the window is dropped.
"""

import asyncio
import random
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Final

import pytest

from control_plane.bootstrap import record_processes
from control_plane.config import parse
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.rpc_clients import RpcClients
from control_plane.state import rules
from control_plane.state.models.core import Origin
from control_plane.state.volumes.retention import forkable_from, time_of
from control_plane.volumes.controller import Volumes
from storage_node.layers.coverage import LayerInfo
from storage_node.layers.layer_file import PAGES_FORMAT
from storage_node.node import StorageNode
from storage_node.rpc.server import StorageService
from storage_node.store.segment_store import SegmentStore
from tests.simulation.process import Process
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_disk import SimDisk
from tests.simulation.sim_transport import Network
from tests.simulation.virtual_loop import run
from volume.limits import GIB, KIB, MIB
from volume.timeline import Timeline

_HOUR_S: Final = 3600
_DAY_S: Final = 24 * _HOUR_S
_WINDOW_S: Final = 35 * _DAY_S
_DISK_BYTES: Final = 200 * GIB
_NODES: Final = {f"s{number + 1}": f"az{number // 2 + 1}" for number in range(6)}
_NUMBERS: Final = count(1)


class _Copy:
    """The layers of one segment. Each node compacts at its own rhythm, so their images end at different LSNs."""

    def __init__(self, segment: SegmentStore, deltas_per_image: int) -> None:
        self.segment, self._deltas_per_image = segment, deltas_per_image
        self._deltas: list[LayerInfo] = []
        self._images: list[LayerInfo] = []
        self._replaced: list[tuple[int, LayerInfo]] = []
        self.end = segment.chain.known_vdl

    @property
    def layers(self) -> list[LayerInfo]:
        return [*self._images, *self._deltas, *(info for _, info in self._replaced)]

    @property
    def history_bytes(self) -> int:
        return sum(info.size_bytes for _, info in self._replaced)

    def flush(self, size: int) -> None:
        self._deltas.append(_layer("delta", self.end, self.end + 100, size))
        self.end += 100
        if len(self._deltas) == self._deltas_per_image:
            self._add_image(self._deltas, size)
        if len(self._images) == 4:
            self._add_image(self._images, 2 * size)

    def _add_image(self, inputs: list[LayerInfo], size: int) -> None:
        image = _layer("image", inputs[0].lsn_from, self.end, size)
        self._replaced += [(self.end, info) for info in inputs]
        inputs.clear()
        self._images.append(image)

    def collect(self) -> None:
        segment, since = self.segment, self.segment.retention.window_from
        segment.on_writer_message(segment.chain.timeline.epoch, self.end, self.end)
        segment.layers.retained_from = max(
            [segment.layers.retained_from, *(lsn for lsn, _ in self._replaced if lsn <= since)]
        )
        self._replaced = [each for each in self._replaced if each[0] > since]
        segment.layers.folder.readers.clear()
        segment.layers.replace({info: _Reader(info) for info in self.layers})
        segment.condition.wake()


class _Reader:
    format, content = PAGES_FORMAT, None

    def __init__(self, info: LayerInfo) -> None:
        self._info = info

    @property
    def file(self) -> SimpleNamespace:
        return SimpleNamespace(number=int(self._info.name))

    def close(self) -> None: ...


def _layer(kind: str, lsn_from: int, lsn_to: int, size: int) -> LayerInfo:
    return LayerInfo(str(next(_NUMBERS)), kind, lsn_from, lsn_to, 1, size)


@dataclass
class _Load:
    """A volume that flushes so many deltas an hour, from some day on."""

    deltas_per_hour: float
    delta_bytes: int
    first_day: float = 0


class _Deployment:
    """A new deployment with a volume for each load. The one that is called `clone` counts as a clone."""

    def __init__(self, loads: dict[str, _Load]) -> None:
        self._loads = loads
        self.metadata = Metadata(SqliteStore(Path(":memory:")))
        self.copies: dict[str, list[_Copy]] = {}
        self.history_max = self.layers_max = self.samples_max = 0
        self.free_bytes, self.began_s = _DISK_BYTES, SimClock().now()
        self._times_s: dict[tuple[str, int], float] = {}

    async def start(self, *, is_new: bool = True) -> "_Deployment":
        network, metadata = Network(rng := random.Random(1)), self.metadata
        nodes = [await self._start_node(network, name, rng) for name in _NODES]
        config = parse(["--dir=unused", *(f"--node={name},{az},{name}:1" for name, az in _NODES.items())])
        if not is_new:
            await metadata.change(rules.put_nodes, config.nodes, ())
        await record_processes(config, metadata)
        clients = RpcClients(network.host("control", Process("control")))
        self._poller = NodePoller(clients, metadata, SimClock())
        volumes = Volumes(metadata, clients, self._poller, SimClock())
        self.windows = volumes.windows
        await self._poller.poll(1.0)
        for name in self._loads:
            await metadata.change(rules.create_volume, name, GIB)
            await metadata.change(rules.set_window, name, _WINDOW_S)
            id = (await volumes.add_group(name, 0, 0)).id
            await asyncio.sleep(1.0)
            if name == "clone":
                await metadata.change(rules.change_volume, id, origin=Origin(1, 0, 0, Timeline(0)))
            self.copies[name] = [_Copy(it.host.segment(id, 0), 6 + slot) for slot, it in enumerate(nodes)]
        return self

    async def _start_node(self, network: Network, name: str, rng: random.Random) -> StorageNode:
        """The node answers requests, but runs no background task."""
        disk, host = SimDisk(rng, _DISK_BYTES), network.host(name, Process(name))
        disk.load, disk.free_bytes = disk.load._replace(device="shared"), lambda: self.free_bytes
        node = StorageNode(name, _NODES[name], disk, host, SimClock(), rng)
        await node.open()
        await host.serve(f"{name}:1", StorageService(node).handlers())
        return node

    def actual(self, name: str):
        return self.windows.actual[self.copies[name][0].segment.volume]

    async def run(self, days: float, round_s: float) -> None:
        rounds = round(days * _DAY_S / round_s)
        for number in range(1, rounds + 1):
            await asyncio.sleep(round_s)
            for name, load in self._loads.items():
                hours = [max(0, it * round_s / _HOUR_S - 24 * load.first_day) for it in (number - 1, number)]
                for _ in range(int(hours[1] * load.deltas_per_hour) - int(hours[0] * load.deltas_per_hour)):
                    for copy in self.copies[name]:
                        copy.flush(load.delta_bytes)
                    self._times_s[name, copy.end] = SimClock().now()
            await self._reconcile()

    async def _reconcile(self) -> None:
        copies = [copy for name in self._loads for copy in self.copies[name]]
        for copy in copies:
            copy.collect()
        self.free_bytes = max(0, _DISK_BYTES - sum(it.size_bytes for copy in copies for it in copy.layers))
        self.history_max = max(self.history_max, sum(copy.history_bytes for copy in copies))
        self.layers_max = max(self.layers_max, *(len(copy.layers) for copy in copies))
        await self._poller.poll(1.0)
        await self.windows.reconcile()
        records = (await self.metadata.state()).records.values()
        self.samples_max = max(self.samples_max, *(len(it.vdl_samples) for it in records))

    async def window_s(self, name: str) -> tuple[float, float]:
        """Return the age of the earliest time that users are told, and that of the oldest state that all copies have."""
        await self._reconcile()
        await self._reconcile()
        state, now_s = await self.metadata.state(), SimClock().now()
        reports = {node: seen.report for node, seen in self._poller.node_reports().items()}
        told_s = time_of(forkable_from(state.volume(name), reports), state.vdl_samples(name))
        retained = max(copy.segment.layers.retained_from for copy in self.copies[name])
        return now_s - told_s, now_s - self._times_s.get((name, retained), self.began_s)


def _spans(days: float, round_s: int):
    return pytest.mark.parametrize(
        ("days", "round_s"), [(days, round_s), pytest.param(35, round_s, marks=pytest.mark.nightly)]
    )


@_spans(2, 1800)
def test_busy_volumes_share_a_quarter_of_the_disk_and_a_quiet_one_keeps_its_window(days, round_s):
    loads = {
        "main": _Load(0.5, 4 * MIB),
        "other": _Load(24, 16 * MIB),
        "clone": _Load(24, 16 * MIB, days / 2),
    }

    async def scene() -> None:
        it = await _Deployment(loads).start()
        await it.run(days, round_s)
        assert _DISK_BYTES / 6 < it.history_max <= _DISK_BYTES / 4
        assert it.samples_max < 250
        assert min(await it.window_s("main")) >= days * _DAY_S - 2 * _HOUR_S - _WINDOW_S / 48 * (days == 35)
        for name in ("other", "clone"):
            told_s, kept_s = await it.window_s(name)
            assert 0.8 * kept_s <= told_s <= kept_s + 1 and 4 * _HOUR_S < kept_s < 12 * _HOUR_S
            assert len({copy.segment.retention.window_from for copy in it.copies[name]}) == 1
            actual = it.actual(name)
            written = sum(copy.history_bytes for copy in it.copies[name]) * _WINDOW_S / kept_s
            assert actual.limit == "budget" and written < actual.needed_bytes < 2 * written

    run(scene(), limit_s=2 * _WINDOW_S)


@_spans(0.75, 3600)
def test_small_layers_are_limited_by_their_number(days, round_s):
    async def scene() -> None:
        it = await _Deployment({"main": _Load(120, 64 * KIB)}).start()
        await it.run(days, round_s)
        assert 1800 < it.layers_max < 2200
        assert it.actual("main").limit == "layers"

    run(scene(), limit_s=2 * _WINDOW_S)


def test_an_upgraded_deployment_keeps_its_history_until_the_disk_is_nearly_full():
    async def scene() -> None:
        it = await _Deployment({"main": _Load(1, 256 * MIB)}).start(is_new=False)
        await it.run(4, 4 * _HOUR_S)
        assert it.history_max > _DISK_BYTES * 0.7 and min(await it.window_s("main")) > 3.8 * _DAY_S
        await it.run(1.5, _HOUR_S)
        assert 3.5 * _DAY_S < max(await it.window_s("main")) < 5 * _DAY_S and it.free_bytes > GIB

    run(scene(), limit_s=2 * _WINDOW_S)
