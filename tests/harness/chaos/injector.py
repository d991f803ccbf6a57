"""Injects random faults, in sequence and concurrently, and undoes all of them at the end.

Each fault undoes itself after a while, or at once when the run ends. Faults overlap, and may cost the quorum: commits
then wait, and acknowledged ones must survive. Corruption is the exception, because a corrupt segment is a lost one.
A segment is corrupted only while all six have the same SCL, and no other before that one is repaired.
"""

import random
import signal
import threading
import time
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Final

from tests.harness.chaos.clients import Gate
from tests.harness.chaos.machine import Machine
from tests.harness.chaos.namespace_cluster import Cluster
from tests.harness.chaos.network import Undo
from tests.harness.ledger import Ledger

Fault = Callable[["FaultInjector"], bool]
"""A fault returns whether it had any effect."""

Faults = Sequence[tuple[Fault, float]]
"""With the weight of each."""

_PAUSE_S: Final = 1.5
_NEXT_S: Final = (0.5, 6.0)
_WHILE_S: Final = (0.5, 2.0, 5.0, 10.0)
_CONVERGED_S_MAX: Final = 20.0
_REPAIR_S_MAX: Final = 120.0


@dataclass(slots=True)
class FaultRecord:
    """The kind, the times and the targets of one injected fault."""

    kind: str
    begin: float
    end: float = 0.0
    about: str = ""
    happened: bool = False


class FaultInjector:
    """Runs each fault in its own thread, and offers the faults their building blocks."""

    def __init__(self, cluster: Cluster, gate: Gate, ledger: Ledger, rng: random.Random) -> None:
        self.cluster = cluster
        self.gate = gate
        self.ledger = ledger
        self.violations: list[str] = []
        """Violations that a fault has found, and that no checker could see at the end."""
        self._rng = rng
        self.records: list[FaultRecord] = []
        self.damaged = ""
        """The node with a corrupt segment that is not known to be repaired."""
        self.copying = threading.Lock()
        """Only one clone exists at a time."""
        self.needs_restart: set[str] = set()
        """Nodes whose disk was full. The fault that makes room starts them again; the end of the run does so at the latest."""
        self._repairing = threading.Event()
        self._threads: list[threading.Thread] = []
        self._failures: list[BaseException] = []
        self._own = threading.local()

    def run(
        self,
        faults: Faults,
        alone: Collection[Fault],
        seconds: float,
        report: Callable[[FaultRecord], None],
        interval_s: float = 0.0,
    ) -> None:
        """Inject faults by their weight for `seconds`, some of them concurrently.

        No fault overlaps those in `alone`. At least `interval_s` passes before each one.
        """
        end = time.monotonic() + seconds
        kinds, weights = zip(*faults, strict=True)
        while time.monotonic() < end:
            time.sleep(interval_s + self._rng.expovariate(1 / _PAUSE_S))
            fault = self._rng.choices(kinds, weights)[0]
            rng, timeout_s = random.Random(self._rng.random()), self._rng.uniform(*_NEXT_S)
            record = FaultRecord(fault.__name__, time.monotonic())
            self.records.append(record)
            if fault in alone:
                self._wait_for_faults(_CONVERGED_S_MAX)
            thread = threading.Thread(target=self._inject, args=(fault, record, rng, report), daemon=True)
            self._threads.append(thread)
            thread.start()
            thread.join(None if fault in alone else timeout_s)
            if self._failures:
                raise self._failures[0]

    def repair_all(self) -> None:
        """End all faults. Each one undoes its own effects."""
        self._repairing.set()
        self._wait_for_faults(_REPAIR_S_MAX)
        for name in self.needs_restart:
            self.machine(name).keep_down()
            self.machine(name).allow_start()
        if self._failures:
            raise self._failures[0]
        assert not any(thread.is_alive() for thread in self._threads), "a fault does not end"

    def _inject(
        self, fault: Fault, record: FaultRecord, rng: random.Random, report: Callable[[FaultRecord], None]
    ) -> None:
        self._own.record, self._own.rng = record, rng
        try:
            record.happened = fault(self)
        except BaseException as error:
            self._failures.append(error)
        record.end = time.monotonic()
        report(record)

    def _wait_for_faults(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        for thread in self._threads:
            if thread is not threading.current_thread():
                thread.join(max(0.0, deadline - time.monotonic()))

    # Building blocks of faults

    @property
    def is_over(self) -> bool:
        return self._repairing.is_set()

    @property
    def rng(self) -> random.Random:
        """The random generator of this thread's fault, which other faults do not affect."""
        rng: random.Random = self._own.rng
        return rng

    def machine(self, name: str) -> Machine:
        return self.cluster.machines[name]

    def about(self, *names: str) -> None:
        """Record the targets of this thread's fault."""
        self._own.record.about = " ".join(names)

    def some_node(self) -> str:
        return self.rng.choice(list(self.cluster.zones))

    def some_zone(self) -> list[str]:
        zone = self.rng.choice(sorted(set(self.cluster.zones.values())))
        return [name for name, az in self.cluster.zones.items() if az == zone]

    def wait(self, seconds: float) -> None:
        """Sleep for `seconds`, or until the run ends."""
        self._repairing.wait(seconds)

    def for_a_while(self) -> None:
        self.wait(self.rng.choice(_WHILE_S))

    def keep_down(self, names: list[str], seconds: float) -> bool:
        self.about(*names, f"{seconds:.0f} s")
        for name in names:
            self.machine(name).keep_down()
        self.wait(seconds)
        for name in names:
            self.machine(name).allow_start()
        return True

    def pause(self, name: str) -> bool:
        self.about(name)
        self.machine(name).send(signal.SIGSTOP)
        self.for_a_while()
        self.machine(name).send(signal.SIGCONT)
        return True

    def for_a_while_then(self, *undoes: Undo) -> bool:
        self.for_a_while()
        for undo in undoes:
            undo()
        return True
