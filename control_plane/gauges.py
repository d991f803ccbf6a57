"""The metrics of the control plane for Prometheus."""

from collections.abc import Iterator

from prometheus_client import CollectorRegistry, Gauge
from prometheus_client.core import Metric

from control_plane.machines import Machines
from control_plane.metadata.metadata import Metadata
from control_plane.observer import Observer
from runtime.metrics import memory_metrics


class _Memory:
    def collect(self) -> Iterator[Metric]:
        return memory_metrics()


class Gauges:
    def __init__(self, registry: CollectorRegistry, metadata: Metadata) -> None:
        registry.register(_Memory())
        self._metadata = metadata

        def gauge(name: str, meaning: str, of: str) -> Gauge:
            return Gauge(f"sixfold_{name}", meaning, [of], registry=registry)

        self._epoch = gauge("volume_epoch", "Newest epoch granted", "volume")
        self._groups = gauge("volume_groups", "Protection groups", "volume")
        self._uncreated = gauge(
            "volume_segments_uncreated", "Segments that their node has not confirmed yet", "volume"
        )
        self._answering = gauge("node_answering", "1 while the storage node answers", "node")
        self._machines = gauge("machine_answering", "1 while the machine reports", "machine")
        self._crashes = gauge("process_crashes", "Crashes in a row of a local process", "process")
        self._etcd = gauge("etcd_running", "1 while the machine runs its member of etcd", "machine")

    async def update(self, observer: Observer, machines: Machines) -> None:
        volumes, nodes = await self._metadata.volumes(), await self._metadata.nodes()
        of_volumes = self._epoch, self._groups, self._uncreated
        for gauge in (*of_volumes, self._answering, self._machines, self._crashes, self._etcd):
            gauge.clear()  # else deleted volumes and removed processes would stay
        for volume in volumes:
            self._epoch.labels(volume.name).set(volume.epoch)
            self._groups.labels(volume.name).set(len(volume.groups))
            missing = sum(not member.created for group in volume.groups for member in group.members)
            self._uncreated.labels(volume.name).set(missing)
        answering = observer.answering()
        for node in nodes:
            self._answering.labels(node.id).set(node.id in answering)
        heard = machines.heard()
        for machine in self._metadata.known.present_machines():
            self._machines.labels(machine.name).set(machine.name in heard)
        for id, crashes in machines.crashes().items():
            self._crashes.labels(id).set(crashes)
        if seats := (await self._metadata.state()).council.seats:
            running = {each.id for each in machines.facts() if each.pid}
            for seat in seats:
                self._etcd.labels(seat.machine).set(f"etcd@{seat.machine}" in running)
