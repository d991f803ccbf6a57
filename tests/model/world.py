"""The state of one run: its deployments, the writes that go to them, and the comparison with the ledgers."""

import itertools
import shutil
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from typing import Final

from tests.harness.workers import operations_of
from tests.model.deployment import Deployment, NotYet, eventually
from tests.model.ledger import Rows, compare
from tests.model.machines import MachinesDeployment
from tests.model.plan import STORED_STEPS, Configuration, Interrupt, Step
from tests.model.timed_states import TimedStates
from volume.ids import MAIN_VOLUME

_BETWEEN_WRITES_S: Final = 0.05
_CRASHES: Final = (Interrupt.KILL_CONTROL_PLANE, Interrupt.KILL_ALL)


class World:
    """All deployments of a run. With two of them, `main` is a global database."""

    def __init__(self, folder: Path, configuration: Configuration, log: Callable[[str], None]) -> None:
        self.folder = folder
        self.configuration = configuration
        self.log = log
        self.regions: list[Deployment] = []
        """The primary comes first."""
        self.timed: TimedStates | None = None
        """Only the history profile has it."""
        self.step = Step("up")
        self.rng = Random(0)
        self._numbers = itertools.count(1)
        self._names = itertools.count(1)
        self._created: list[Deployment] = []

    @property
    def primary(self) -> Deployment:
        return self.regions[0]

    def start(self) -> None:
        first, chosen = self.new_deployment("region"), self.configuration
        options = [*first.first_options, "--engine", chosen.engine, "--readers", str(int(chosen.reader))]
        options += [*first.version_options, *["--local-cache=4MiB"] * chosen.reader]  # it then rebases early
        if chosen.encrypted:
            first.key = self.folder / self.new_name("key")
            options += ["--master-key-file", str(first.key)]
        first.create(*options, *["--gateway"] * chosen.gateway, *["--copies=1"] * chosen.single)
        self.regions.append(first)
        if not chosen.history:
            first.succeed("sql", "CREATE TABLE numbers (id int PRIMARY KEY, filler text)")
            self.write(first, MAIN_VOLUME)

    def close(self) -> None:
        for cluster in self.timed.clusters.values() if self.timed else ():
            cluster.clients.abandon()
        for deployment in self._created:
            deployment.down()

    def new_name(self, prefix: str) -> str:
        return f"{prefix}{next(self._names)}"

    def new_deployment(self, prefix: str) -> Deployment:
        kind = MachinesDeployment if self.configuration.machines else Deployment
        self._created.append(kind(self.folder / self.new_name(prefix), self.configuration.engine, self.log))
        return self._created[-1]

    def erase(self, deployment: Deployment) -> None:
        deployment.execute("down")
        shutil.rmtree(deployment.folder.path, ignore_errors=True)

    def is_global(self, cluster: str) -> bool:
        return cluster == MAIN_VOLUME and len(self.regions) > 1

    # Commands

    def command(self, on: Deployment, *arguments: str, done: Callable[[], bool] = lambda: False) -> str:
        """Run the step's main command, with the step's interrupt.

        Without an interrupt it must succeed. After one, the user starts the deployment and repeats the
        command, unless `done` shows that it has taken effect.
        """
        if self.step.interrupt is None:
            return on.succeed(*arguments)
        step = self.step
        steps = STORED_STEPS[step.operation] if step.at else ()
        at = steps[steps.index(step.at) :] if step.at else ()  # a short step may pass between two polls
        first = on.execute(*arguments, interrupt=step.interrupt, after_s=step.after_s, at=at)
        if on in self.regions or not first.returncode or at:  # an unfinished deployment may refuse to start
            self.recover(on)
            on.wait_for_operations()
        if (
            at
            and step.interrupt is not Interrupt.CTRL_C
            and (step.at != "checking" or step.interrupt is Interrupt.KILL_WORKER)
        ):
            # It needs no command once it has checked its source.
            return on.succeed("operations", "follow", operations_of(on)[-1].id)

        def repeat() -> str:
            if done():
                return ""
            if (again := on.execute(*arguments)).returncode:
                raise NotYet(again.stdout)
            return again.stdout

        return eventually(f"{arguments[0]} cannot be repeated", repeat) if first.returncode else first.stdout

    @contextmanager
    def uninterrupted(self) -> Iterator[None]:
        step, self.step = self.step, Step(self.step.operation)
        try:
            yield
        finally:
            self.step = step

    def recover(self, on: Deployment) -> None:
        """Start what the step's interrupt may have killed."""
        if self.step.interrupt in _CRASHES:
            on.succeed("up", "--detach")

    # Writes

    def write(self, on: Deployment, cluster: str, *, delete: int | None = None) -> None:
        """Insert a row, or delete one. The statement is repeated until it is acknowledged."""
        if delete is None:
            number = next(self._numbers)
            filler = Random(number).randbytes(Random(number).choice([1, 100, 20_000])).hex()
            upsert = f"{on.dialect.OR_UPDATE} filler = excluded.filler"
            statement, values = f"INSERT INTO numbers VALUES (%s, %s) {upsert}", [number, filler]
            rows = on.ledger.clusters[cluster].rows | {number}
        else:
            statement, values = "DELETE FROM numbers WHERE id = %s", [delete]
            rows = on.ledger.clusters[cluster].rows - {delete}

        def execute() -> None:
            with on.writer_of(cluster)() as connection:
                connection.execute(statement, values)

        eventually("no writer", execute)
        self.expect(on, cluster, rows)
        on.ledger.clusters[cluster].paused = False

    def expect(self, on: Deployment, cluster: str, rows: Rows) -> None:
        for each in self.regions if cluster == MAIN_VOLUME else [on]:
            each.ledger.clusters[cluster].rows = rows

    @contextmanager
    def under_load(self, on: Deployment, cluster: str) -> Iterator[None]:
        """A client inserts rows meanwhile."""
        stop = threading.Event()

        def insert() -> None:
            while not stop.wait(_BETWEEN_WRITES_S):
                self.write(on, cluster)

        with ThreadPoolExecutor(1) as pool:
            client = pool.submit(insert)
            try:
                yield
            finally:
                stop.set()
            client.result()

    # Comparing

    def check(self) -> None:
        """Compare every cluster that is not paused with its ledger, and record this point in time."""
        for region in self.regions:
            self.check_region(region)

    def check_region(self, region: Deployment) -> None:
        for name, cluster in region.ledger.clusters.items():
            if not cluster.paused:
                compare(f"{name} in {region.name}", cluster.rows, region.rows(name))
                region.wait_for_instances(name, cluster.rows)
        region.ledger.record(datetime.now(UTC).isoformat())

    def check_inventory(self) -> None:
        """Nothing is missing, and no command has left anything behind."""

        def compare_names() -> None:
            for region in self.regions:
                expected = dict.fromkeys(region.ledger.clusters, "cluster")
                expected |= dict.fromkeys(region.ledger.snapshots, "snapshot")
                if (found := region.listed()) != expected:
                    raise NotYet(f"{region.name} lists {found} instead of {expected}")

        eventually("wrong inventory", compare_names)
