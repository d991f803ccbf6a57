"""`python -m tests.chaos.failover_loop --rounds 200`: the writer is lost in mid-load, again and again.

A line a round. Clients work, the writer is killed, paused or cut off from the cluster but not from its clients, alone or with its
zone. Another instance takes over, the old writer comes back, and everything is compared with what the clients were told.
Results stay in a file: the same command continues after the last one, with a new cluster.
"""

import argparse
import json
import random
import signal
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Final

from cluster.engine import EngineName
from control_plane.probes.health import RepairTimeouts
from tests.harness.chaos.checks import Finding, check_client_results, check_readers, check_tables
from tests.harness.chaos.clients import Gate
from tests.harness.chaos.history import History, longest_silence_s, quantile
from tests.harness.chaos.namespace_cluster import CONTROL, INSTANCES, ZONES, Cluster
from tests.harness.chaos.network import CommandFailed, Undo
from tests.harness.chaos.setup import Load, is_complete, run_with_cluster, start
from tests.harness.chaos.workloads import keys_are_new
from tests.harness.checkers.history import Outcome
from tests.harness.dialects import add_engine_option, add_version_option

_ROOT: Final = Path(__file__).parents[2]
_LOAD_S: Final = (0.1, 1.0)
_COMMITS: Final = 10
_WAIT_S_MAX: Final = 300.0
_ROUNDS_WITHOUT_CHECK: Final = 20
_RESULTS: Final = {EngineName.POSTGRES: "failovers", EngineName.MYSQL: "failovers-mysql"}


def _kill(cluster: Cluster, names: Sequence[str]) -> list[Undo]:
    for name in names:
        cluster.machines[name].keep_down()
    return [cluster.machines[name].allow_start for name in names]


def _pause(cluster: Cluster, names: Sequence[str]) -> list[Undo]:
    """Freeze only Sixfold's processes. The engine's processes keep running, and would answer."""
    for name in names:
        cluster.machines[name].send(signal.SIGSTOP)
    return [partial(cluster.machines[name].send, signal.SIGCONT) for name in names]


def _cut_off(cluster: Cluster, names: Sequence[str]) -> list[Undo]:
    """In both directions."""
    others = [name for name in (*ZONES, CONTROL, *INSTANCES) if name not in names]
    deaf = [cluster.network.cut(others, name) for name in names]
    return [*deaf, *(cluster.network.cut(names, name) for name in others)]


LOSSES: Final[dict[str, Callable[[Cluster, Sequence[str]], list[Undo]]]] = {
    "kill": _kill,
    "pause": _pause,
    "cut": _cut_off,
}
FAULTS: Final = [f"{loss}{of}" for of in ("", "-zone") for loss in LOSSES]


@dataclass(frozen=True, slots=True)
class Round:
    """The result of one failover."""

    fault: str
    silence_s: float
    """For how long no commit was acknowledged."""
    violations: list[str]


class Loop:
    """Runs rounds on one cluster, with one ledger."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster = cluster
        self._rng = rng
        self._ledger = start(cluster)

    def run_round(self, fault: str, *, with_files: bool) -> Round:
        """`with_files`: the engine's own checker looks at all tables and indexes, too."""
        cluster, history = self._cluster, History()
        load = Load(cluster, history, Gate(), self._ledger, self._rng)
        self._until_committed(history)
        time.sleep(self._rng.uniform(*_LOAD_S))
        epoch, lost_at = cluster.epoch(), time.monotonic()
        undoes = self._lose(fault, cluster.writer())
        # Usually another instance. But a paused one is killed when its lease ends, and may restart before it is replaced.
        self._until(lambda: cluster.epoch() > epoch, "an instance begins to write")
        self._until_committed(history)
        for undo in undoes:
            undo()
        time.sleep(self._rng.uniform(*_LOAD_S))
        load.end()
        commits = [each for each in history.samples if each.workload == "bank"]
        silence_s = longest_silence_s(commits, lost_at, time.monotonic())
        findings = check_client_results(cluster, self._ledger, history, load.clients)
        findings += [check_tables(cluster)] if with_files else []
        ended = time.monotonic()
        self._until(lambda: is_complete(cluster) and keys_are_new(ended), "every node and instance is well")
        findings.append(check_readers(cluster))
        return Round(fault, round(silence_s, 2), [_summary(each) for each in findings if each.violations])

    def _lose(self, fault: str, writer: str) -> list[Undo]:
        loss, _, zone = fault.partition("-")
        lost = [writer]
        if zone:
            lost += [name for name, az in ZONES.items() if az == INSTANCES[writer]]
        return LOSSES[loss](self._cluster, lost)

    def _until_committed(self, history: History) -> None:
        """Some more commits are acknowledged."""
        known = len(history.samples)

        def more() -> bool:
            new = history.samples[known:]
            return sum(each.workload == "bank" and each.outcome is Outcome.OK for each in new) >= _COMMITS

        self._until(more, "clients commit")

    def _until(self, condition: Callable[[], bool], what: str) -> None:
        if not self._cluster.until(condition, _WAIT_S_MAX):
            raise CommandFailed(f"not within {_WAIT_S_MAX:.0f} s: {what}; {self._cluster.status()}")


def _summary(finding: Finding) -> str:
    return f"{finding.checker}: {'; '.join(finding.violations)}"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.failover_loop", description=__doc__)
    parser.add_argument(
        "--rounds", type=int, default=200, help="with those in the file (default %(default)s)"
    )
    add_engine_option(parser)
    add_version_option(parser)
    parser.add_argument("--fault", choices=FAULTS, help="always this one")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32))
    parser.add_argument("--results", type=Path, help="default: a file for each engine and version in build/")
    found = parser.parse_args()
    name = "-".join(filter(None, (_RESULTS[found.engine], found.engine_version)))
    found.results = found.results or _ROOT / "build" / f"{name}.jsonl"
    rounds = _read(found.results)
    print(f"seed {found.seed}, {len(rounds)} rounds were played before", flush=True)

    def perform(cluster: Cluster) -> int:
        loop = Loop(cluster, random.Random(found.seed))
        while len(rounds) < found.rounds:
            number = len(rounds) + 1
            with_files = (
                cluster.dialect.CHECK_IS_QUICK
                or number % _ROUNDS_WITHOUT_CHECK == 0
                or number == found.rounds
            )
            result = loop.run_round(found.fault or FAULTS[number % len(FAULTS)], with_files=with_files)
            rounds.append(result)
            _write(found.results, result)
            print(f"{number}: {result.fault}, {result.silence_s:.1f} s without a commit", *result.violations)
            sys.stdout.flush()
            if result.violations:
                break
        return 0

    make = partial(
        Cluster,
        replace_after_s=RepairTimeouts().unreachable_s,
        engine=found.engine,
        version=found.engine_version,
    )
    status = (
        run_with_cluster(make, perform, found.results.parent / "logs", found.engine, found.engine_version)
        if len(rounds) < found.rounds
        else 0
    )
    print(summary(rounds))
    return status or any(each.violations for each in rounds)


def _read(results: Path) -> list[Round]:
    if not results.exists():
        return []
    return [Round(**json.loads(line)) for line in results.read_text().splitlines()]


def _write(results: Path, result: Round) -> None:
    results.parent.mkdir(parents=True, exist_ok=True)
    with results.open("a") as file:
        file.write(json.dumps(asdict(result)) + "\n")


def summary(rounds: Sequence[Round]) -> str:
    """A line for each fault, and one for all: how long clients had no writer."""
    lines = [f"{'seconds without a commit':26}{'rounds':>7}{'median':>8}{'p90':>7}{'p99':>7}{'longest':>9}"]
    for fault in [*FAULTS, ""]:
        times = sorted(each.silence_s for each in rounds if fault in ("", each.fault))
        figures = [quantile(times, share) for share in (0.5, 0.9, 0.99, 1.0)]
        shown = f"{figures[0]:8.1f}{figures[1]:7.1f}{figures[2]:7.1f}{figures[3]:9.1f}"
        lines.append(f"{fault or 'all':26}{len(times):7}{shown}")
    return "\n".join([*lines, f"rounds with violations: {sum(bool(each.violations) for each in rounds)}"])


if __name__ == "__main__":
    sys.exit(main())
