"""CPU time and memory of process trees, from /proc.

PostgreSQL's backends exit with their clients. The kernel then adds their CPU time to their parent's, so it still counts.
"""

import os
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from enum import StrEnum
from pathlib import Path
from threading import Event, Lock
from typing import Final, NamedTuple

from runtime.system.processor_time import process_cpu_ns

PROC: Final = Path("/proc")
TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")

SETTLE_S_MAX: Final = 20.0
SETTLE_SAMPLE_S: Final = 2.0
IDLE_CORES: Final = 0.1
"""Databases that use less have finished their background work."""

POLL_S: Final = 0.1
POLLS_PER_SCAN: Final = 20
"""A poll needs one system call for each known process. A scan finds new ones, but reads all of /proc."""

# Fields of /proc/PID/stat, counted from the state that follows the program's name.
_PARENT: Final = 1
_CHILD_TICKS: Final = slice(13, 15)
"""cutime and cstime: the CPU time of children that have exited."""

_ENGINES: Final = ("postgres", "mysqld")


class ProcessClass(StrEnum):
    """What a process does for its database. The peer's primary counts as the writer's engine."""

    WRITER_ENGINE = "writer's engine"
    WALSENDERS = "walsenders"
    WRITER_INSTANCE = "writer's instance"
    STORAGE_NODES = "storage nodes"
    READER_INSTANCE = "reader's instance"
    READER_ENGINE = "reader's engine"
    STANDBYS = "standbys"
    CONTROL_PLANE = "control plane"
    OTHERS = "others"


_ENGINE_OF: Final = {
    ProcessClass.WRITER_INSTANCE: ProcessClass.WRITER_ENGINE,
    ProcessClass.READER_INSTANCE: ProcessClass.READER_ENGINE,
}


def of_writers_machine(by_class: Mapping[ProcessClass, float]) -> float:
    """Sum the classes that stay on the writer's machine when storage nodes and replicas have their own."""
    kinds = (ProcessClass.WRITER_ENGINE, ProcessClass.WALSENDERS, ProcessClass.WRITER_INSTANCE)
    return sum(by_class.get(kind, 0.0) for kind in kinds)


class _Process(NamedTuple):
    """The fields of /proc/PID/stat that are needed here."""

    pid: int
    program: str
    parent: int
    children_s: float


def cpu_seconds(roots: Iterable[int]) -> float:
    """Return the CPU time that these processes and their descendants, including exited ones, have used so far."""
    return sum(cpu_seconds_by_class(dict.fromkeys(roots, ProcessClass.OTHERS)).values())


def cpu_seconds_by_class(roots: Mapping[int, ProcessClass]) -> dict[ProcessClass, float]:
    """Like `cpu_seconds`. A descendant has its parent's class, unless it is a root, an engine or a walsender."""
    found: dict[ProcessClass, float] = defaultdict(float)
    for process, kind in _trees(roots):
        found[kind] += (process_cpu_ns(process.pid) or 0) / 1e9 + process.children_s
    return dict(found)


class CpuMeter:
    """Counts the CPU time of each class from now on, while processes start and exit.

    The difference of two `cpu_seconds_by_class` is negative for a class whose process has exited: the kernel moves
    all of its time to the parent, or discards it if the process was killed with its PID namespace, as a reader's
    engine is. Here, a process keeps what was counted for it, and its parent gets only the rest.
    That rest is what it used after the last reading, so `polling` keeps it small.
    """

    def __init__(self, roots: Mapping[int, ProcessClass]) -> None:
        self._roots = roots
        self._lock = Lock()
        self._seen = self._snapshot()
        self._used_s = dict.fromkeys(ProcessClass, 0.0)
        self._counted_s: dict[int, float] = defaultdict(float)
        """For each process, the time of exited descendants that was counted, and that it has yet to inherit."""

    def read(self) -> dict[ProcessClass, float]:
        """Return the seconds that each class has used so far."""
        with self._lock:
            self._scan()
            return dict(self._used_s)

    @contextmanager
    def polling(self) -> Iterator[None]:
        """Read in the background, so that a class keeps all but the last POLL_S of a process that exits."""
        stop = Event()

        def poll() -> None:
            polls = 0
            while not stop.wait(POLL_S):
                polls += 1
                with self._lock:
                    if polls % POLLS_PER_SCAN:
                        self._read_known()
                    else:
                        self._scan()

        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(poll)
            try:
                yield
            finally:
                stop.set()
            running.result()

    def _read_known(self) -> None:
        for pid, (process, earlier_s, kind) in self._seen.items():
            if (own_ns := process_cpu_ns(pid)) is not None:
                self._used_s[kind] += own_ns / 1e9 - earlier_s
                self._seen[pid] = (process, own_ns / 1e9, kind)

    def _scan(self) -> None:
        before, self._seen = self._seen, self._snapshot()
        for pid in before.keys() - self._seen.keys():
            gone, own_s, _ = before[pid]
            heir = gone.parent
            while heir in before and heir not in self._seen:
                heir = before[heir][0].parent
            self._counted_s[heir] += own_s + gone.children_s + self._counted_s.pop(pid, 0.0)
        for pid, (process, own_s, kind) in self._seen.items():
            earlier, earlier_s, _ = before.get(pid, (process._replace(children_s=0.0), 0.0, kind))
            inherited_s = process.children_s - earlier.children_s
            counted_s = min(inherited_s, self._counted_s[pid])
            self._counted_s[pid] -= counted_s
            self._used_s[kind] += own_s - earlier_s + inherited_s - counted_s

    def _snapshot(self) -> dict[int, tuple[_Process, float, ProcessClass]]:
        return {
            process.pid: (process, own_ns / 1e9, kind)
            for process, kind in _trees(self._roots)
            if (own_ns := process_cpu_ns(process.pid)) is not None
        }


def thread_cpu_seconds(pid: int) -> dict[int, float]:
    """Return the CPU time that each living thread of a process has used so far."""
    stats = {int(task.name): _read(pid, f"task/{task.name}/schedstat") for task in PROC.glob(f"{pid}/task/*")}
    return {thread: int(text.split()[0]) / 1e9 for thread, text in stats.items() if text}


def memory_bytes(roots: Iterable[int]) -> int:
    """Return the proportional set size (PSS) of these processes and their descendants. Shared memory counts once."""
    return sum(memory_bytes_by_class(dict.fromkeys(roots, ProcessClass.OTHERS)).values())


def memory_bytes_by_class(roots: Mapping[int, ProcessClass]) -> dict[ProcessClass, int]:
    """Like `memory_bytes`, with the classes of `cpu_seconds_by_class`."""
    found: dict[ProcessClass, int] = defaultdict(int)
    for process, kind in _trees(roots):
        lines = _read(process.pid, "smaps_rollup").splitlines()
        found[kind] += 1024 * sum(int(line.split()[1]) for line in lines if line.startswith("Pss:"))
    return dict(found)


def until_idle(
    roots: Sequence[int], longest_s: float = SETTLE_S_MAX, sample_s: float = SETTLE_SAMPLE_S
) -> None:
    """Wait until these process trees have finished their background work, or `longest_s` has passed."""
    deadline, cores = time.monotonic() + longest_s, 1.0
    while cores > IDLE_CORES and time.monotonic() < deadline:
        before = cpu_seconds(roots)
        time.sleep(sample_s)
        cores = (cpu_seconds(roots) - before) / sample_s


def machine_cpu_seconds() -> float:
    """Return the CPU time that all processes and the kernel have used since boot."""
    user, nice, system, _idle, _iowait, irq, softirq = map(int, (PROC / "stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / TICKS_PER_S


def _trees(roots: Mapping[int, ProcessClass]) -> Iterator[tuple[_Process, ProcessClass]]:
    everyone = [
        found for entry in PROC.iterdir() if entry.name.isdigit() and (found := _stat(int(entry.name)))
    ]
    children: dict[int, list[_Process]] = defaultdict(list)
    for process in everyone:
        if process.pid not in roots:  # a root may descend from another one
            children[process.parent].append(process)
    waiting = [(process, roots[process.pid]) for process in everyone if process.pid in roots]
    while waiting:
        process, kind = waiting.pop()
        yield process, kind
        waiting += [(child, _class_of(child, kind)) for child in children[process.pid]]


def _class_of(process: _Process, parent: ProcessClass) -> ProcessClass:
    if parent is ProcessClass.WRITER_ENGINE and _read(process.pid, "cmdline").startswith(
        "postgres: walsender"
    ):
        return ProcessClass.WALSENDERS
    return _ENGINE_OF.get(parent, parent) if process.program in _ENGINES else parent


def _stat(pid: int) -> _Process | None:
    # The program's name is in parentheses and may contain anything.
    head, _, tail = _read(pid, "stat").rpartition(")")
    if not (fields := tail.split()):
        return None
    children_s = sum(map(int, fields[_CHILD_TICKS])) / TICKS_PER_S
    return _Process(pid, head.partition("(")[2], int(fields[_PARENT]), children_s)


def _read(pid: int, name: str) -> str:
    """Read a file of the process in /proc; empty if the process has exited."""
    try:
        return (PROC / str(pid) / name).read_text(errors="replace")
    except (FileNotFoundError, ProcessLookupError):
        return ""
