"""A seeded differential test: readers and a secondary region must answer as their writer does.

Each round runs random statements on the writer, with one event such as a rebase or a restart among them. At the quiet
point after it, a replica's first answers at the writer's position must equal the writer's. The seed determines the
statements and events, but not their timing.
"""

import random
import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from importlib import import_module
from pathlib import Path
from typing import Any, Final, Protocol

from clients.deployment.control_client import ControlClient
from cluster.engine import EngineName
from proto.regions_pb2 import CatchUpRequest
from tests.harness.dialects import ERRORS, Connection
from tests.harness.real_cluster import Cluster
from tests.harness.small_cache import small_caches
from tests.harness.waiting import wait_until
from volume.errors import VolumeBusy

Answers = dict[tuple[str, ...], Any]
"""The results of queries. The first word of a key names the access path."""

_DEADLINE_S: Final = 400.0
_STEPS: Final = 25
_SHOWN_MAX: Final = 8


class Workload(Protocol):
    """An engine's statements and queries: the class `Workload(rng, writer)` of the module with the engine's name.
    Servers are given as HOST:PORT."""

    settings: Sequence[str]
    """For `--set`."""
    statements: Counter[str]
    """How many statements of each kind have succeeded."""

    def create(self) -> None:
        """Create the first tables."""

    def step(self) -> None:
        """Run a random statement in one of several sessions, and perhaps leave its transaction open."""

    def settle(self) -> str:
        """End all transactions and sessions, also lost ones. Return the writer's position in its log."""

    def has_applied(self, replica: str, position: str) -> bool: ...
    def answers(self, server: str) -> Answers: ...


class Differential:
    """Runs rounds against one deployment and, optionally, its secondary region."""

    def __init__(self, rng: random.Random, workload: Workload, regions: Sequence[Cluster]) -> None:
        self.compared = Counter[str]()
        """How many answers were compared, by access path."""
        self.workload = workload
        self._rng = rng
        self._regions = regions
        self._primary = regions[0]

    def random_event(self) -> str:
        events = ["nothing", "restart", "kill", "replace_reader", "switchover", "failover"]
        return self._rng.choice(events + ["rebase"] * (5 if hasattr(self.workload, "fill_log") else 0))

    def round(self, event: str) -> None:
        getattr(self, f"_{event}")()
        self._steps()
        self.compare()

    def compare(self) -> None:
        for region in self._regions:
            if region is not self._primary and hasattr(self.workload, "replace_table"):
                region.until(lambda it=region: self._follows_or_is_repaired(it))
            self._compare([each for each in self._replicas() if each[0] is region])

    def _follows_or_is_repaired(self, region: Cluster) -> bool:
        """A MySQL region may stop at a table that differs. Return True once it claims to equal the primary."""
        workload: Any = self.workload
        with ControlClient(region.spec().control.address) as control:
            if found := re.match(r"stopped .* of (\w+\.\w+)", control.status().regions.members[1].state):
                workload.replace_table(found[1])
            with suppress(VolumeBusy):
                control.ask_region(CatchUpRequest())
                return True
        return False

    def _compare(self, replicas: Sequence[tuple[Cluster, str]]) -> None:
        position = self.workload.settle()
        expected = self.workload.answers(f"127.0.0.1:{self._primary.port}")
        assert expected and replicas
        for region, name in replicas:
            found = self._answers_at(region, name, position)
            differences = [
                f"{' '.join(key)}: {found.get(key)!s:.300} instead of {expected.get(key)!s:.300}"
                for key in sorted(expected.keys() | found.keys())
                if found.get(key) != expected.get(key)
            ]
            title = f"{len(differences)} answers of {name} in {region.folder.path.parent.name} differ:"
            assert not differences, "\n".join([title, *differences[:_SHOWN_MAX]])
            self.compared.update(key[0] for key in found)

    def _answers_at(self, region: Cluster, name: str, position: str) -> Answers:
        address = region.spec().process(name).sql

        def ask() -> Answers | None:
            return self.workload.answers(address) if self.workload.has_applied(address, position) else None

        return _when_served(region, name, ask)

    def _replicas(self) -> list[tuple[Cluster, str]]:
        writer = (self._primary, self._primary.status()["writer"])
        instances = [(region, name) for region in self._regions for name in sorted(region.instances_of())]
        return [each for each in instances if each != writer]

    def _reader(self) -> tuple[Cluster, str]:
        return self._rng.choice(
            [(it, name) for it, name in self._replicas() if name != it.status()["writer"]]
        )

    def _steps(self) -> None:
        for _ in range(_STEPS):
            self.workload.step()

    def _among_steps(self, region: Cluster, *commands: str) -> None:
        self._steps()
        with ThreadPoolExecutor(1) as pool:
            running = [pool.submit(region.must, *each.split()) for each in commands]
            self._steps()
        for each in running:
            each.result()

    # Events

    def _nothing(self) -> None:
        self._steps()

    def _restart(self) -> None:
        region, name = self._rng.choice(self._replicas())
        self._among_steps(region, f"instances restart {name}")

    def _kill(self) -> None:
        region, name = self._rng.choice(self._replicas())
        self._among_steps(region, f"faults kill {name}", f"faults restart {name}")

    def _replace_reader(self) -> None:
        region, name = self._reader()
        self._among_steps(region, f"instances remove {name}", "instances add")

    def _switchover(self) -> None:
        self._steps()
        self._primary.until(lambda: all(it["state"] == "ok" for it in self._primary.status()["instances"]))
        self._primary.must("failover")
        self._primary.until(self._primary.answers)
        self.workload.settle()

    def _failover(self) -> None:
        self._steps()
        self._primary.must("faults", "kill", old := self._primary.status()["writer"])
        self._primary.until(lambda: self._primary.status()["writer"] != old and self._primary.answers())
        self._primary.must("faults", "restart", old)
        self.workload.settle()

    def _rebase(self) -> None:
        """Rebase a reader that has clean pages in its buffers. It takes two rebases to drop a recent write."""
        workload: Any = self.workload
        region, name = self._reader()
        address = region.spec().process(name).sql
        session: Connection = _when_served(region, name, lambda: region.connect(address))
        with session:  # a reader without clients would restart instead
            workload.copy_database()
            workload.checkpoint()
            position = workload.settle()
            wait_until(lambda: workload.has_applied(address, position), timeout_s=_DEADLINE_S)
            workload.warm(address)
            before = region.logs()[name].count("reader.rebased")

            def has_rebased() -> bool:
                workload.fill_log()
                return region.logs()[name].count("reader.rebased") >= before + 2

            wait_until(has_rebased, lambda: f"a rebase of {name}: {region.status()}", _DEADLINE_S, 1.0)


def _when_served(region: Cluster, name: str, ask: Callable[[], Any]) -> Any:
    """Return the first result of `ask`. A replica may restart on a new read snapshot at any time."""
    last_error = None

    def attempt() -> Any:
        nonlocal last_error
        try:
            return ask()
        except ERRORS as error:
            if not region.dialect.is_gone(error):
                raise
            last_error = error
            return None

    return wait_until(attempt, lambda: f"{name} ({last_error}): {region.status()}", _DEADLINE_S, 0.3)


@contextmanager
def differential(
    folder: Path, engine: EngineName, seed: int, *, secondary: bool, small_cache: bool = False
) -> Iterator[Differential]:
    """Start a writer and a reader with small buffers and caches, and the same in a secondary region."""
    with ExitStack() as stack:
        regions = []
        for name in ("primary", "secondary")[: 1 + secondary]:
            (folder / name).mkdir()
            regions.append(Cluster(folder / name, _DEADLINE_S, engine))
            stack.callback(regions[-1].down)
        primary, writer = regions[0], f"127.0.0.1:{regions[0].port}"
        module = import_module(f"tests.readers.{engine.name.lower()}")
        workload: Workload = module.Workload(random.Random(seed), writer)
        options = ["--readers=1", *(f"--set={each}" for each in workload.settings)]
        primary.up("--local-cache=4MiB", *options)
        if small_cache:
            stack.enter_context(small_caches(primary))
        workload.create()
        for region in regions[1:]:
            primary.must("backups", "enable", backup := str(folder / "backup"))
            region.must(
                "regions", "follow", writer, f"--from={backup}", f"--base-port={region.port}", *options
            )
            region.must("down")  # only `up` sets the size of the cache
            region.must("up", "--detach", "--local-cache=4MiB")
        yield Differential(random.Random(f"events {seed}"), workload, regions)
