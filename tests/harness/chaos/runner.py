"""One run of faults under load, from its command line to its report."""

import argparse
import random
import signal
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from cluster.engine import EngineName
from tests.harness.chaos.base_cluster import BaseCluster
from tests.harness.chaos.checks import Finding, check_all, scrub_all, wait_until_converged, wait_until_served
from tests.harness.chaos.clients import Gate
from tests.harness.chaos.history import History, figures
from tests.harness.chaos.injector import Fault, FaultInjector, FaultRecord, Faults
from tests.harness.chaos.plot import plot
from tests.harness.chaos.report import WORKLOADS, Run, exits_by_reason, markdown
from tests.harness.chaos.setup import Load, run_with_cluster, start
from tests.harness.dialects import add_engine_option

_ROOT: Final = Path(__file__).parents[3]
_AFTERWARDS_S: Final = 3.0
"""The load runs this long on the repaired cluster, so that the checkers also see commits after the last fault."""


def read_options(parser: argparse.ArgumentParser, faults: Faults, minutes: float = 2.0) -> argparse.Namespace:
    add_engine_option(parser)
    parser.add_argument("--minutes", type=float, default=minutes, help="of faults (default %(default)s)")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32))
    parser.add_argument("--fault", choices=[fault.__name__ for fault, _ in faults], help="always this one")
    parser.add_argument("--output", type=Path, help="folder of the report (default: by engine, in build/)")
    parser.add_argument(
        "--keep-logs",
        type=Path,
        metavar="DIR",
        help="copy all processes' logs there; "
        "those of a run that fails are kept in any case, beside its report",
    )
    return parser.parse_args()


def run_chaos(
    make: Callable[[str, ExitStack], BaseCluster],
    faults: Faults,
    alone: Collection[Fault],
    options: argparse.Namespace,
    outputs: Mapping[EngineName, str],
) -> int:
    """Returns the program's exit status. `alone`: faults that no other overlaps. `outputs`: the report's usual folder."""
    output = options.output or _ROOT / outputs[options.engine]
    chosen = [each for each in faults if options.fault in (None, each[0].__name__)]
    print(f"seed {options.seed}", flush=True)

    def perform(cluster: BaseCluster) -> int:
        run = _run_faults(cluster, chosen, alone, options.minutes, options.seed)
        if not run.passed:
            cluster.keep_logs(output / "logs")
        return report_run(run, output)

    return run_with_cluster(make, perform, options.keep_logs, options.engine)


def _run_faults(
    cluster: BaseCluster, faults: Faults, alone: Collection[Fault], minutes: float, seed: int
) -> Run:
    history, gate, rng = History(), Gate(), random.Random(seed)
    ledger = start(cluster)
    load = Load(cluster, history, gate, ledger, rng)
    begin = time.monotonic()
    injector = FaultInjector(cluster, gate, ledger, rng)
    injector.run(faults, alone, 60 * minutes, lambda record: print_fault(record, begin))
    faults_end = time.monotonic()
    injector.repair_all()
    print(f"{time.monotonic() - begin:6.1f}  all faults are undone", flush=True)
    serves = wait_until_served(cluster)
    time.sleep(_AFTERWARDS_S)
    load.end()
    end = time.monotonic()
    findings = [serves, Finding("faults", injector.violations), Finding("logs", cluster.bugs())]
    crashed = (it for it in cluster.exits() if -it.status in (signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT))
    findings.append(Finding("crashes", [f"{it.name} has died of signal {-it.status}" for it in crashed]))
    if not serves.violations:
        findings += [wait_until_converged(cluster), scrub_all(cluster)]
        findings += check_all(cluster, ledger, history, load.clients)
    return Run(
        seed,
        begin,
        faults_end,
        end,
        history.samples,
        injector.records,
        findings,
        cluster.exits(),
        gate.rests,
        cluster.engine,
        cluster.SETTING,
        cluster.TARGET,
    )


def print_fault(record: FaultRecord, begin: float) -> None:
    times = f"{record.begin - begin:6.1f} {record.end - begin:6.1f}"
    print(
        f"{times}  {record.kind} {'' if record.happened else 'was not possible: '}{record.about}", flush=True
    )


def report_run(run: Run, output: Path) -> int:
    output.mkdir(parents=True, exist_ok=True)
    picture = "chaos.png" if plot(run, output / "chaos.png") else None
    (output / "chaos.md").write_text(markdown(run, picture))
    for workload in WORKLOADS:
        found = figures(each for each in run.samples if each.workload == workload)
        print(
            f"{workload}: ok={found.ok} failed={found.failed} unknown={found.unknown}"
            f" p50={1000 * found.p50_s:.0f} ms p99={1000 * found.p99_s:.0f} ms"
        )
    print(f"longest time without a commit: {run.silence_s:.1f} s")
    for first, times in exits_by_reason(run.exits):
        print(
            f"ended by itself at {first.at - run.begin:.1f}, {times} times: "
            f"{first.name} {first.status} {first.last_output}"
        )
    for finding in run.findings:
        print_finding(finding)
    if not run.passed:
        print(f"VIOLATED, seed {run.seed}")
    return 0 if run.passed else 1


def print_finding(finding: Finding) -> None:
    print(f"{finding.checker}: {'ok' if not finding.violations else 'VIOLATED'} {finding.note}")
    for violation in finding.violations:
        print(f"  {violation}")
