"""How an instance counts the usage of its engine's runs."""

import weakref

import pytest

from db_instance.engines.engine import Activity
from db_instance.management.usage_counters import UsageCounters
from runtime.clock import RealClock


class SteppedClock(RealClock):
    """A clock whose monotonic time a test sets."""

    now_s = 0.0

    def monotonic(self):
        return self.now_s


class Run:
    """A run of an engine. The counters use only its identity."""


@pytest.mark.parametrize(("connections", "cores", "measured"), [(0, 0.001, 4), (1, 0.001, 20), (0, 0.5, 20)])
def test_only_an_idle_instance_measures_rarely(connections, cores, measured):
    clock, seen, run = SteppedClock(), set(), Run()
    usage_counters = UsageCounters(clock, lambda: cores * clock.now_s)
    for _ in range(20):
        clock.now_s += 2
        usage_counters.take(run, Activity(connections, 0), follows=False)
        seen.add(usage_counters.counts.cpu_s)
    assert len(seen) == measured


def test_each_run_is_counted_from_its_first_activity_and_is_not_kept_alive():
    usage_counters = UsageCounters(SteppedClock(), lambda: 0.0)
    for first in (100, 500):
        run = Run()
        for transactions in (first, first + 7):
            usage_counters.take(run, Activity(0, 0, transactions=transactions), follows=False)
        ended = weakref.ref(run)
        del run
        assert ended() is None
    assert usage_counters.counts.transactions == 14
