"""The parts of the soak test for `--history-budget`: clones of the earliest reported time, and repairs at the budget."""

import json
import random
import shutil
import subprocess
import threading
import time
from bisect import bisect_left
from datetime import UTC, datetime
from typing import Final, NamedTuple

from runtime.network.addresses import host_and_port
from tests.harness.chaos.checks import Finding
from tests.harness.chaos.faults import scrub
from tests.harness.chaos.setup import is_complete
from tests.harness.ledger import ACCOUNTS, BALANCE, Ledger
from tests.machines.three_machines import ThreeMachines

_MARK_S: Final = 1.0
_MARKS_CHECKED: Final = 30
_REPAIRED_S_MAX: Final = 900.0


class _Mark(NamedTuple):
    """At `time_s`, these recent transactions were acknowledged, and none above `number` had begun."""

    time_s: float
    number: int
    acknowledged: list[int]


class Timeline(threading.Thread):
    """A thread that notes the ledger's progress, so that a clone of any time can be checked."""

    def __init__(self, cluster: ThreeMachines, ledger: Ledger) -> None:
        super().__init__(daemon=True)
        self._cluster, self._ledger = cluster, ledger
        self._marks = [_Mark(time.time(), ledger.begin(), [])]
        self._stopping = threading.Event()
        self._was_shortened = self._was_estimated = False
        self.checked = 0
        self.start()

    def run(self) -> None:
        while not self._stopping.wait(_MARK_S):
            ledger = self._ledger
            recent = range(self._marks[-1].number, number := ledger.begin())
            acknowledged = [each for each in recent if each in ledger.acknowledged]
            self._marks.append(_Mark(time.time(), number, acknowledged))

    def end(self) -> Finding:
        self._stopping.set()
        self.join()
        problems = [] if self.checked else ["no clone of a shortened history was checked"]
        if not self._was_estimated:
            problems.append("`clusters show` never said what the full window would need")
        return Finding("earliest time", problems, f"{self.checked} clones checked")

    def _shown(self) -> dict:
        return json.loads(self._cluster.hosts[0].must("clusters", "show", "--json"))

    def check_earliest(self, name: str) -> list[str] | None:
        """Clone the earliest reported time, and return what is wrong. None if the history is not shortened yet."""
        cluster, shown = self._cluster, self._shown()
        if not (shown["actual_window"] or {}).get("limit") or not (at_s := shown["readable_since_s"]):
            return None
        self._was_shortened = True
        self._was_estimated |= shown["actual_window"]["needed_bytes"] > 0
        done = cluster.hosts[0].run(
            "clone", name, "--at", datetime.fromtimestamp(at_s, UTC).isoformat(), "--json"
        )
        assert done.returncode == 0, done.stderr  # if the window has moved meanwhile, the backup has the time
        # A mark's number is taken before its time, so only the second one after `at_s` is certainly later.
        after = bisect_left(self._marks, (at_s,))
        wanted = {
            it for mark in self._marks[max(0, after - _MARKS_CHECKED) : after] for it in mark.acknowledged
        }
        too_late = self._marks[after + 1].number if after + 1 < len(self._marks) else None
        address = host_and_port(json.loads(done.stdout)["endpoint"])
        with cluster.dialect.connect(*address, 30, cluster.password) as clone:
            cluster.dialect.limit_statements(clone, 60)
            found = clone.execute(
                "SELECT id FROM ledger WHERE id >= %s", (min(wanted, default=0),)
            ).fetchall()
            total = clone.execute("SELECT sum(balance) FROM account").fetchone()[0]
        rows = {row[0] for row in found}
        later = [each for each in rows if too_late and each > too_late]
        self.checked += 1
        if wanted <= rows and not later and total == ACCOUNTS * BALANCE:
            return []
        return [
            f"{name} lacks {len(wanted - rows)} rows, and has {len(later)} later ones; its sum is {total}"
        ]

    def check_budget_reached(self) -> Finding:
        problems = (
            [] if self._was_shortened else ["not in the first quarter: choose a smaller --history-budget"]
        )
        return Finding("budget reached", problems)


def corrupt_a_layer(cluster: ThreeMachines, rng: random.Random) -> Finding:
    """Damage the largest image of a node on the second machine. A scrub or a read must find it, and the node must repair it."""
    if not cluster.until(lambda: is_complete(cluster), _REPAIRED_S_MAX):
        return Finding("corrupt layer", ["the cluster was not complete before"])

    def reports() -> int:
        return len(cluster.events("scrub.damage")) + len(cluster.events("segment.failed"))

    before = reports()
    for _ in range(5):  # compaction may remove the layer before the scrub reads it
        try:
            file = max(
                cluster.hosts[1].folder.glob("*/segments/1-*/image-*.layer"), key=lambda it: it.stat().st_size
            )
            with file.open("r+b", buffering=0) as opened:
                opened.seek(file.stat().st_size // 2)
                opened.write(rng.randbytes(64))
        except FileNotFoundError:
            continue
        began_s, node = time.monotonic(), file.parents[2].name
        scrub(cluster, node)  # one that was running may have passed the layer
        found = scrub(cluster, node)
        is_whole = cluster.until(lambda: is_complete(cluster), _REPAIRED_S_MAX)
        if not is_whole or scrub(cluster, node) != []:
            return Finding("corrupt layer", [f"{node} has not repaired {file.name}: {found}"])
        if reports() > before:
            return Finding("corrupt layer", [], f"repaired within {time.monotonic() - began_s:.0f} s")
    return Finding("corrupt layer", ["no damage was found"])


def replace_a_machine(cluster: ThreeMachines) -> Finding:
    """The third machine loses its disk, and joins again as a new one."""
    first, lost = cluster.hosts[0], cluster.hosts[2]
    try:
        assert cluster.until(lambda: is_complete(cluster), _REPAIRED_S_MAX), (
            "the cluster was not complete before"
        )
        began_s, instance = time.monotonic(), cluster.instance_on(lost)
        lost.kill()
        removes = ("machines", "remove", lost.address, "--lost")
        assert cluster.until(lambda: first.run(*removes).returncode == 0, _REPAIRED_S_MAX), (
            "it cannot be removed"
        )
        first.must("instances", "remove", instance)  # it has moved, and the new machine brings its own
        shutil.rmtree(lost.folder)
        cluster.join(lost)
        cluster.until_grown(_REPAIRED_S_MAX)
    except (AssertionError, subprocess.TimeoutExpired) as error:
        return Finding("replaced machine", [str(error)])
    return Finding("replaced machine", [], f"after {time.monotonic() - began_s:.0f} s")
