"""Two regions, 150 ms apart, change roles again and again under load: python -m tests.cluster.region_loop [--rounds 20]

Each round measures the lag, switches over, loses the new primary, promotes the other region, and lets the lost one come
back. In turn the primary is cut off while it keeps writing, or killed. The promotion begins once `status` shows the loss.
Times are those of whole commands.
"""

import argparse
import itertools
import statistics
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from tests.harness.dialects import ERRORS, add_engine_option
from tests.harness.real_regions import RealRegion, cut, global_database

_ONE_WAY_S: Final = 0.075
_EVERY_S: Final = 0.025
_LAG_S: Final = 3.0
_GOALS: Final = {"lag": "0.2 s, 99 % below 1 s", "switchover": "5 s", "promote": "2 s"}


@contextmanager
def _repeating(step: Callable[[threading.Event], None]) -> Iterator[None]:
    def run() -> None:
        while not ends.wait(_EVERY_S):
            with suppress(*ERRORS):
                step(ends)

    ends, thread = threading.Event(), threading.Thread(target=run, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ends.set()
        thread.join()


class Rounds:
    """The steps of the stress test, with its acknowledged rows and measured times."""

    def __init__(self) -> None:
        self.seconds: dict[str, list[float]] = defaultdict(list)
        self.acknowledged: dict[int, float] = {}
        """When, by number. Numbers that a promotion has lost are taken out."""
        self.lost = 0
        self._numbers = itertools.count(1)

    @contextmanager
    def load(self, region: RealRegion) -> Iterator[None]:
        def write(ends: threading.Event) -> None:
            with region.writing() as rows:
                while not ends.wait(_EVERY_S):
                    rows.add(number := next(self._numbers))
                    self.acknowledged[number] = time.time()

        with _repeating(write):
            self.until_written(region)
            yield

    def until_written(self, region: RealRegion) -> None:
        count = len(self.acknowledged)
        region.until(lambda: len(self.acknowledged) > count + 3)

    def _timed(self, region: RealRegion, command: str) -> None:
        began_s = time.monotonic()
        region.must("regions", command)
        self.seconds[command].append(time.monotonic() - began_s)

    def measure_lag(self, primary: RealRegion, secondary: RealRegion) -> None:
        """From the primary's acknowledgement until the secondary's reader endpoint shows the row."""
        seen, first = dict[int, float](), next(self._numbers)

        def read(ends: threading.Event) -> None:
            with secondary.reading() as rows:
                while not ends.wait(0.01):
                    seen.update(dict.fromkeys(rows.above(max(seen, default=first)), time.time()))

        with _repeating(read):
            with self.load(primary):
                time.sleep(_LAG_S)
            secondary.until(lambda: max(self.acknowledged) in seen)
        self.seconds["lag"] += [seen[n] - at_s for n, at_s in self.acknowledged.items() if n > first]

    def switch_over(self, old: RealRegion, new: RealRegion) -> None:
        first = next(self._numbers)
        with self.load(old), self.load(new):
            self._timed(new, "switchover")
            self.until_written(new)
        times = sorted(at_s for n, at_s in self.acknowledged.items() if n > first)
        self.seconds["no writes in a switchover"].append(max(b - a for a, b in itertools.pairwise(times)))
        assert not (missing := self.acknowledged.keys() - self._all(new)), f"a switchover has lost {missing}"
        self._until_equal(new, old)

    def promote(self, old: RealRegion, new: RealRegion, *, kills: bool, opens_snapshot: bool) -> None:
        with self.load(old):
            cut([old, new])
            self.until_written(old)
            if kills:
                old.kill_everything()
            new.until(lambda: any(each["state"] == "no answer" for each in new.regions()["members"]))
            self._timed(new, "promote")
        lost, primary_term = self.acknowledged.keys() - self._all(new), new.regions()["reigns"][-1]
        assert lost and min(map(self.acknowledged.pop, lost)) > primary_term["cut_s"], (
            "more is lost than was said"
        )
        self.lost += len(lost)
        with self.load(new):
            self._come_back(old, new, lost, kills)
        self._until_equal(new, old)
        snapshot = f"lost-{primary_term['term']}"
        assert snapshot in old.regions()["lost"]
        if opens_snapshot:
            old.must("restore", snapshot, "abandoned")
            assert lost <= old.numbers_in("--cluster", "abandoned")
            old.must("clusters", "delete", "abandoned")

    def _come_back(self, old: RealRegion, new: RealRegion, lost: set[int], was_killed: bool) -> None:
        """A region that starts must never show a lost row. One that ran must not once its instances have their assignment."""
        shown, began_s = set[int](), time.monotonic()
        cut([old, new], is_cut=False)
        if not was_killed:
            old.until(lambda: any(each.get("follows") for each in old.status()["instances"]))
        with _repeating(lambda _: shown.update(old.numbers() or ())):
            if was_killed:
                old.up()
            old.until(lambda: bool(shown) and old.follows(new))
        assert not shown & lost, f"the abandoned history has answered: {shown & lost}"
        self.seconds["way back"].append(time.monotonic() - began_s)

    def _all(self, primary: RealRegion) -> set[int]:
        with primary.writing() as rows:
            return rows.above(0)

    def _until_equal(self, primary: RealRegion, secondary: RealRegion) -> None:
        secondary.until(lambda: secondary.follows(primary) and secondary.numbers() == self._all(primary))
        problems = primary.damage() + primary.unequal_readers() + secondary.unequal_to(primary)
        assert not problems, problems

    def report(self) -> None:
        print(f"{len(self.acknowledged)} acknowledged rows are in both regions; switchovers have lost 0.")
        print(f"Promotions have lost {self.lost}: all after the time that was told, none shown again.")
        print("After each change of roles, all instances were equal and undamaged.")
        for name, values in self.seconds.items():
            values.sort()
            figures = (
                f"median {statistics.median(values):.2f} s  99 % {values[len(values) * 99 // 100]:.2f} s"
            )
            print(
                f"{name:26}{len(values):5} times  {figures}  max {values[-1]:.2f} s  goal {_GOALS.get(name, '-')}"
            )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_engine_option(parser)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--readers", type=int, default=1, help="in each region")
    parser.add_argument("--dir", type=Path, help="an empty folder that stays; by default a temporary one")
    chosen, rounds = parser.parse_args(), Rounds()
    with (
        tempfile.TemporaryDirectory() as folder,
        global_database(chosen.dir or Path(folder), 2, _ONE_WAY_S, chosen.readers, chosen.engine) as (
            one,
            two,
        ),
    ):
        for number in range(1, chosen.rounds + 1):
            rounds.measure_lag(one, two)
            rounds.switch_over(one, two)
            rounds.promote(two, one, kills=number % 2 == 0, opens_snapshot=number % 9 == 1)
            took = ", ".join(f"{name} {values[-1]:.2f} s" for name, values in rounds.seconds.items())
            print(f"round {number}: {took}", flush=True)
    rounds.report()


if __name__ == "__main__":
    main()
