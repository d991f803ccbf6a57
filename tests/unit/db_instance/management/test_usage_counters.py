"""How often an instance measures its CPU time."""

import pytest

from db_instance.engines.engine import Activity
from db_instance.management.usage_counters import UsageCounters
from runtime.clock import RealClock


class SteppedClock(RealClock):
    """A clock whose monotonic time a test sets."""

    now_s = 0.0

    def monotonic(self):
        return self.now_s


@pytest.mark.parametrize(("connections", "cores", "measured"), [(0, 0.001, 4), (1, 0.001, 20), (0, 0.5, 20)])
def test_only_an_idle_instance_measures_rarely(connections, cores, measured):
    clock, seen = SteppedClock(), set()
    usage_counters = UsageCounters(clock, lambda: cores * clock.now_s)
    for _ in range(20):
        clock.now_s += 2
        usage_counters.take(None, Activity(connections, 0), follows=False)
        seen.add(usage_counters.counts.cpu_s)
    assert len(seen) == measured
