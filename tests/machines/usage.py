"""Samples the hosts' resource use and the clients' latency, plots them, and checks that they level off."""

import asyncio
import csv
import os
import statistics
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

from control_plane.metadata.etcd_client import EtcdClient
from control_plane.metadata.etcd_store import EtcdStore
from launcher.etcd_files import EtcdFiles
from runtime.clock import RealClock
from tests.harness.chaos.history import Figures
from tests.harness.hosts import Host
from volume.errors import VolumeBusy

MEMORY, DESCRIPTORS, METADATA, DISK = "memory, MB", "file descriptors", "metadata, kB", "disk, MB"
LATENCY: Final = "latency, ms"
CPU, REFERENCE = "CPU, % of a core", "CPU of a fixed computation, ms"
"""These are only plotted. They show whether latency follows a program's work, or the speed of the machine."""
STEAL: Final = "steal time"
"""The part of CPU that the hypervisor has given to other guests."""
Series = dict[tuple[str, str, str], list[tuple[float, float]]]
"""Minutes and values, by measure, host and part."""

_INTERVAL_S: Final = 15.0
_GROWTH_MAX: Final = 0.25
_NOISE: Final = {MEMORY: 20, DESCRIPTORS: 10, METADATA: 5, DISK: 100, LATENCY: 10}
"""Growth that is no leak."""
_PLOTTED: Final = (*_NOISE, CPU, REFERENCE)
_CAPPED: Final = {"event": "events", "audit": "audit log"}
"""By key prefix, the metadata that grows to a fixed number of entries. A run may end before that is reached."""
_PLOTTED_PARTS_MAX: Final = 7
_PLOTTED_SAMPLES_MIN: Final = 3
_ENGINES: Final = ("postgres", "mysqld")


class Sampler(threading.Thread):
    """A thread that appends the hosts' resource use and the clients' latency to a CSV file until `end`."""

    def __init__(
        self,
        hosts: Sequence[Host],
        path: Path,
        recent: Callable[[float], Figures],
        skips: Callable[[float], bool],
    ) -> None:
        """Both functions look at the last seconds: `recent` returns the clients' figures, and `skips` omits a sample."""
        super().__init__(daemon=True)
        self._hosts = hosts
        self._path = path
        self._recent = recent
        self._skips = skips
        self._cpu = _CpuMeter(hosts)
        self._stopping = threading.Event()
        self.start()

    def end(self) -> None:
        self._stopping.set()
        self.join()

    def run(self) -> None:
        begin = time.monotonic()
        with self._path.open("w", buffering=1) as file:
            while not self._stopping.wait(_INTERVAL_S):
                cpu = self._cpu.since_last_call()
                if not self._skips(_INTERVAL_S):
                    minutes = round((time.monotonic() - begin) / 60, 2)
                    rows = (*self._sample(), *((CPU, *key, value) for key, value in cpu.items()))
                    csv.writer(file).writerows((minutes, *key, round(value, 2)) for *key, value in rows)

    def _sample(self) -> Iterable[tuple[str, str, str, float]]:
        # Latency is listed under the first host, whose gateway the clients try first.
        if (clients := self._recent(_INTERVAL_S)).ok:
            yield LATENCY, self._hosts[0].name, "p50", 1000 * clients.p50_s
            yield LATENCY, self._hosts[0].name, "p99", 1000 * clients.p99_s
        yield REFERENCE, self._hosts[0].name, "median", statistics.median(_reference_ms() for _ in range(9))
        for host in self._hosts:
            for (measure, part), value in (_processes(host) + _files(host) + _metadata(host)).items():
                yield measure, host.name, part, value


class _CpuMeter:
    """Measures the CPU time of each program on each host. The test's own and steal time are listed under the first."""

    def __init__(self, hosts: Sequence[Host]) -> None:
        self._hosts = hosts
        self._ticks: dict[int, int] = {}
        self._steal_ticks = 0
        self._at_s = 0.0
        self.since_last_call()

    def since_last_call(self) -> Counter:
        before, self._ticks, found = self._ticks, {}, Counter()
        began_s, self._at_s = self._at_s, time.monotonic()
        ticks_per_percent = (self._at_s - began_s) * os.sysconf("SC_CLK_TCK") / 100
        steal_before, self._steal_ticks = self._steal_ticks, int(Path("/proc/stat").read_text().split()[8])
        found[self._hosts[0].name, STEAL] = (self._steal_ticks - steal_before) / ticks_per_percent
        own = self._hosts[0].name, os.getpid()
        for host, pid in (own, *((each.name, pid) for each in self._hosts for pid in each.pids())):
            with suppress(OSError):  # the process has ended
                process = Path(f"/proc/{pid}")
                self._ticks[pid] = sum(
                    map(int, (process / "stat").read_text().rpartition(")")[2].split()[11:13])
                )
                found[host, _program(process)] += (self._ticks[pid] - before.get(pid, 0)) / ticks_per_percent
        return found


def _reference_ms() -> float:
    began_s = time.thread_time()
    sorted(map(str, range(10_000)))
    return 1000 * (time.thread_time() - began_s)


def _processes(host: Host) -> Counter:
    found = Counter()
    for pid in host.pids():
        with suppress(OSError, IndexError):  # the process has ended
            process = Path(f"/proc/{pid}")
            kilobytes = int((process / "smaps_rollup").read_text().split("Pss:")[1].split()[0])
            part = _program(process)
            found[MEMORY, part] += kilobytes / 1000
            found[DESCRIPTORS, part] += len(os.listdir(process / "fd"))
    return found


def _program(process: Path) -> str:
    name = (process / "comm").read_text().strip()
    if name in _ENGINES or name == "etcd":
        return name
    words = (process / "cmdline").read_text().replace("\0", " ").split()
    return words[words.index("-m") + 1] if "-m" in words else name


def _files(host: Host) -> Counter:
    found = Counter()
    for folder, subfolders, names in os.walk(host.folder):
        parts = Path(folder).relative_to(host.folder).parts
        if os.path.ismount(folder):
            subfolders.clear()
            continue
        for name in names:
            with suppress(OSError):  # the file was removed
                found[DISK, _kind_of(parts)] += os.lstat(f"{folder}/{name}").st_blocks * 512 / 1e6
    return found


def _kind_of(folders: tuple[str, ...]) -> str:
    if "log" in folders:
        return "logs"
    if folders[:1] == ("etcd",):
        return "etcd"
    if "segments" in folders or "hot" in folders:
        return "storage nodes"
    return "instances"


def _metadata(host: Host) -> Counter:
    """The current keys and values in the host's etcd. The size of etcd's file would include old values."""
    found = Counter()
    with suppress(VolumeBusy):  # the host is down, or partitioned
        for key, value in asyncio.run(_read_etcd(host)).items():
            found[METADATA, _CAPPED.get(key.split("/")[0], "state")] += (len(key) + len(value)) / 1000
    return found


async def _read_etcd(host: Host) -> dict[str, bytes]:
    if (member := EtcdFiles(host.folder).etcd_member()) is None:
        return {}
    store = EtcdStore(EtcdClient(member), RealClock())
    try:
        return (await store.read())[0]
    finally:
        await store.close()


def read_series(path: Path) -> Series:
    series: Series = defaultdict(list)
    with path.open() as file:
        for minutes, measure, host, part, value in csv.reader(file):
            series[measure, host, part].append((float(minutes), float(value)))
    return series


def growing(series: Series) -> list[str]:
    """Describe each series whose median in the last quarter of the run is well above that in the second.

    Growth counts only as far as the sum of all hosts has grown, because a failover moves use between hosts.
    """
    end = max((points[-1][0] for points in series.values()), default=0.0)
    sums = defaultdict(Counter)
    for (measure, _, part), points in series.items():
        sums[measure, part].update(dict(points))
    found, checked = [], set()
    for (measure, host, part), points in sorted(series.items()):
        if measure in _NOISE and part not in _CAPPED.values() and (medians := _medians(points, end)):
            checked.add(measure)
            before, after = medians
            sum_before, sum_after = _medians(list(sums[measure, part].items()), end)
            if min(after - before, sum_after - sum_before) > before * _GROWTH_MAX + _NOISE[measure]:
                found.append(f"{host}, {part}: {measure} from {before:.0f} to {after:.0f}")
    return found + [f"{measure}: too few samples" for measure in _NOISE if measure not in checked]


def _medians(points: Sequence[tuple[float, float]], end: float) -> tuple[float, float] | None:
    """Return the medians of the second and the last quarter; None if either has no samples."""
    early = [value for minutes, value in points if end / 4 <= minutes < end / 2]
    late = [value for minutes, value in points if minutes >= end * 3 / 4]
    return (statistics.median(early), statistics.median(late)) if early and late else None


def steal_time(series: Series) -> str:
    """Describe the steal time, because it lowers the throughput and raises the latency."""
    values = [value for (*_, part), points in series.items() if part == STEAL for _, value in points]
    return f"steal time: median {statistics.median(values or [0]):.0f} % of a core"


def plot(series: Series, path: Path) -> None:
    """Draw the largest parts, with a row for each measure and a column for each host. Does nothing without matplotlib."""
    if not series or find_spec("matplotlib") is None:
        return
    import_module("matplotlib").use("Agg")
    pyplot: Any = import_module("matplotlib.pyplot")
    hosts = sorted({host for _, host, _ in series})
    figure, rows = pyplot.subplots(
        len(_PLOTTED), len(hosts), sharex=True, sharey="row", figsize=(14, 16), layout="constrained"
    )
    for measure, row in zip(_PLOTTED, rows, strict=True):
        peaks = Counter()
        for (each, _, part), points in series.items():
            if each == measure and len(points) > _PLOTTED_SAMPLES_MIN:
                peaks[part] = max(peaks[part], *(value for _, value in points))
        parts = [part for part, _ in peaks.most_common(_PLOTTED_PARTS_MAX)]
        for host, axes in zip(hosts, row, strict=True):
            for part in parts:
                points = series.get((measure, host, part), [])
                axes.plot([each[0] for each in points], [each[1] for each in points], label=part, lw=1)
        row[0].set_ylabel(measure)
        row[0].set_ylim(bottom=0)
        row[-1].legend(loc="upper left", bbox_to_anchor=(1, 1))
    for host, top, bottom in zip(hosts, rows[0], rows[-1], strict=True):
        top.set_title(host)
        bottom.set_xlabel("minutes")
    figure.savefig(path, dpi=90)
    pyplot.close(figure)
