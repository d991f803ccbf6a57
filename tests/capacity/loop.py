"""Failovers, pauses and scalings under load, through the gateway. A PostgreSQL and a MySQL cluster run side by side.

No acknowledged row may be lost, no statement done twice, and no session may continue without its state. A planned event may cost
no error to a session that can move. A cluster pauses only while it is idle, so for a pause the clients rest with their sessions
open. In another event they come back just when the pause is due. A reader that scaling adds stays through the following
events, until its next turn.
"""

import argparse
import itertools
import random
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Final

from clients.capacity import scaling_message
from clients.deployment.access import control_address
from clients.deployment.control_client import ControlClient
from cluster.capacity import Load, Scaling
from cluster.engine import EngineName
from cluster.processes import DesiredState
from proto import capacity_pb2, clusters_pb2
from runtime.network.addresses import host_and_port
from tests.capacity.loop_clients import FAULTS, KILL, Ledger, LoopClient
from tests.capacity.loop_drivers import DRIVERS
from tests.capacity.loop_states import SCHEMA, STATES
from tests.harness.dialects import DIALECTS
from tests.harness.real_cluster import Cluster
from tests.harness.waiting import becomes_true
from volume.ids import MAIN_VOLUME

_WAIT_S_MAX: Final = 90.0
_PAUSE_AFTER_S: Final = 1
_ACUS: Final = 4
_LINGER_S: Final = 8.0
"""Longer than a leaving reader without sessions stays."""
_HOST: Final = {EngineName.POSTGRES: "SELECT inet_server_addr()", EngineName.MYSQL: "SELECT @@bind_address"}


class LoadedCluster:
    """One cluster with its clients. Only one thread uses it."""

    def __init__(self, control: ControlClient, name: str, engine: EngineName) -> None:
        self.ledger, self.engine = Ledger(), engine
        self.done: list[str] = []
        self._control, self._name = control, name
        self._address = self._described().endpoint
        self._clients = [
            LoopClient(self.ledger, driver, state, *host_and_port(self._address))
            for driver in DRIVERS[engine]
            for state in STATES[engine]
        ]
        self._sizes = itertools.cycle((2 * _ACUS, _ACUS))

    def begin(self) -> None:
        with self._connect() as connection:
            for sql in SCHEMA[self.engine]:
                connection.execute(sql)
        for each in self._clients:
            each.start()
        self._until_all_work()

    def run_event(self, event: str) -> None:
        self._until_all_serve()
        self.ledger.event = event
        EVENTS[event](self)
        self._until_all_work()
        self.done.append(event)

    def check_rows(self) -> None:
        acknowledged = self.ledger.acknowledged[:]
        with self._connect() as connection:
            rows = connection.execute("SELECT n FROM done").fetchall()
        self.ledger.verify(acknowledged, (number for (number,) in rows))

    def fail_over(self) -> None:
        old = self._writer()
        self._control.fail_over("", self._name)
        self._until(lambda: self._writer() not in ("", old), "another instance writes")

    def kill_writer(self) -> None:
        old = self._writer()
        self._control.set_wanted(old, DesiredState.KILLED)
        self._until(lambda: self._writer() not in ("", old), "another instance writes")
        self._control.set_wanted(old, DesiredState.RUNNING)

    def pause(self) -> None:
        self._rest()
        self._until(lambda: self._described().paused, "the cluster pauses")
        time.sleep(random.uniform(0, 0.5))  # its instances may still be ending
        self.ledger.resting = False

    def nearly_pause(self) -> None:
        self._rest()
        time.sleep(_PAUSE_AFTER_S + random.uniform(0, 1.5))
        self.ledger.resting = False

    def scale(self) -> None:
        acus = next(self._sizes)
        self._set_capacity(min_acu=acus, max_acu=acus)

        def have_it() -> bool:
            return all(it.report.capacity.acus == acus for it in self._control.status(self._name).instances)

        self._until(have_it, f"the instances have {acus} ACUs")

    def scale_readers(self) -> None:
        if added := self._added():
            self._let_leave(added)
        else:
            self._want_readers(2)
            self._until(lambda: bool((new := self._added()) and new.serves), "an added reader serves")

    def _let_leave(self, reader: clusters_pb2.Instance) -> None:
        """Its session must continue, and new sessions must go elsewhere."""
        if reader.writes:
            self.fail_over()
            self._until_all_serve()

        def leaves() -> bool:
            return any(each.leaving for each in self._control.status(self._name).instances)

        with self._connect(reader.sql) as staying:
            self._want_readers(1)
            self._until(leaves, f"{reader.name} leaves")
            end_s = time.monotonic() + _LINGER_S
            while time.monotonic() < end_s:
                own_host = staying.execute(_HOST[self.engine]).fetchall()
                time.sleep(0.5)
            endpoint = self._described().reader_endpoint
            with self._connect(endpoint) as first, self._connect(endpoint) as second:
                hosts = [each.execute(_HOST[self.engine]).fetchall() for each in (first, second)]
            assert own_host not in hosts, f"a new session went to {reader.name}, which leaves"
        self._until(lambda: not self._added(), f"{reader.name} is gone")

    def _want_readers(self, count: int) -> None:
        scaling = scaling_message(Scaling(count, count, Load.CONNECTIONS, 1000))
        request = capacity_pb2.SetScalingRequest(cluster=self._name, scaling=scaling)
        self._control.ask(request, capacity_pb2.CapacityReply)

    def _added(self) -> clusters_pb2.Instance | None:
        return next((each for each in self._described().instance if each.scaled), None)

    def _rest(self) -> None:
        self._set_capacity(min_acu=0, pause_after_s=_PAUSE_AFTER_S)
        self.ledger.resting = True
        self._until(lambda: all(each.rests for each in self._clients), "all clients rest")

    def _set_capacity(self, **changes: float) -> None:
        request = capacity_pb2.SetCapacityRequest(cluster=self._name, capacity=changes)
        self._control.ask(request, capacity_pb2.CapacityReply)

    def _connect(self, address: str = ""):
        return DIALECTS[self.engine].connect(*host_and_port(address or self._address), round(_WAIT_S_MAX))

    def _described(self) -> clusters_pb2.Cluster:
        found = self._control.ask(clusters_pb2.DescribeRequest(), clusters_pb2.DescribeReply)
        return next(each for each in found.cluster if each.name == self._name)

    def _writer(self) -> str:
        return next((each.name for each in self._described().instance if each.writes and each.serves), "")

    def _until_all_serve(self) -> None:
        self._until(lambda: all(each.serves for each in self._described().instance), "all instances serve")

    def _until_all_work(self) -> None:
        since_s = time.monotonic()

        def late() -> list[str]:
            return [each.name for each in self._clients if each.worked_at_s < since_s]

        try:
            self._until(lambda: not late(), "all clients work")
        except TimeoutError as error:
            raise TimeoutError(f"{error}; not {', '.join(late())}") from None

    def _until(self, condition: Callable[[], bool], what: str) -> None:
        if not becomes_true(condition, _WAIT_S_MAX):
            raise TimeoutError(f"{self.engine.label}, {self.ledger.event}: timed out waiting until {what}")


EVENTS: Final = {
    "planned failover": LoadedCluster.fail_over,
    KILL: LoadedCluster.kill_writer,
    "pause": LoadedCluster.pause,
    "clients return as a pause is due": LoadedCluster.nearly_pause,
    "scaling of ACUs": LoadedCluster.scale,
    "a reader comes or goes": LoadedCluster.scale_readers,
}


class Loop:
    """Runs a fixed number of events on one or two clusters, and reports the counts."""

    def __init__(self, cluster: Cluster, events: int) -> None:
        self._cluster = cluster
        self._events = events
        self._tickets = iter(range(events))
        self._loaded: list[LoadedCluster] = []
        self._began_s = time.monotonic()

    def run(self, name: str, engine: EngineName) -> None:
        """The clusters share the events, so the faster one gets more."""
        with ControlClient(control_address(self._cluster.folder.path)) as control:
            self._loaded.append(loaded := LoadedCluster(control, name, engine))
            try:
                loaded.begin()
                for ticket, event in zip(self._tickets, _shuffled(), strict=False):
                    loaded.run_event(event)
                    if event in (KILL, "pause"):
                        loaded.check_rows()
                    if ticket % 10 == 9 and ticket + 1 < self._events:
                        self.print_counts()
                loaded.check_rows()
            except BaseException as error:
                print(f"STOPPED: {error}", flush=True)
                raise
            finally:
                loaded.ledger.ended = True

    def stop(self) -> None:
        """Use up the tickets, so that each cluster ends after its present event."""
        list(self._tickets)

    def faults(self) -> Counter[str]:
        return Counter(kind for loaded in self._loaded for kind, _ in list(loaded.ledger.faults))

    def print_counts(self) -> None:
        faults, total = self.faults(), sum(len(each.done) for each in self._loaded)
        lines = [
            f"{total} events in {time.monotonic() - self._began_s:.0f} s: {_listed({it: faults[it] for it in FAULTS})}"
        ]
        for loaded in self._loaded:
            allowed = Counter(f"{code} in {event}" for event, code in loaded.ledger.allowed[:])
            lines += [
                f"  {loaded.engine.label}: {len(loaded.ledger.acknowledged):,} rows; {_listed(Counter(loaded.done))}",
                f"    allowed errors: {_listed(allowed) or 'none'}",
            ]
        print("\n".join(lines), flush=True)


def _shuffled() -> Iterator[str]:
    while True:
        yield from random.sample(list(EVENTS), len(EVENTS))


def _listed(counts: dict[str, int]) -> str:
    return ", ".join(f"{count} x {name}" for name, count in sorted(counts.items()))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.capacity.loop", description=__doc__)
    parser.add_argument("--events", type=int, default=200, help="default: %(default)s")
    parser.add_argument("--engine", type=EngineName, choices=list(EngineName), help="default: both")
    arguments = parser.parse_args()
    engines = [arguments.engine] if arguments.engine else list(EngineName)
    names, folder = (
        [MAIN_VOLUME, "other"][: len(engines)],
        Path(tempfile.mkdtemp(prefix="sixfold-gateway-loop-")),
    )
    folder.chmod(0o755)
    print(f"The cluster is in {folder}. It stays there if something goes wrong.", flush=True)
    cluster = Cluster(folder, engine=engines[0])
    flags = ("--gateway", "--min-acu", str(_ACUS), "--max-acu", str(_ACUS))
    try:
        cluster.up("--readers", "1", *flags)
        for name, engine in zip(names[1:], engines[1:], strict=True):
            cluster.must("clusters", "create", name, "--engine", engine, *flags)
            cluster.must("instances", "add", "--cluster", name)
        loop = Loop(cluster, arguments.events)
        with ThreadPoolExecutor() as pool:
            try:
                runs = [pool.submit(loop.run, *each) for each in zip(names, engines, strict=True)]
                wait(runs)
            finally:
                loop.stop()
                pool.shutdown()
                loop.print_counts()
    finally:
        cluster.down()
    for each in runs:
        each.result()
    if loop.faults():
        return 1
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
