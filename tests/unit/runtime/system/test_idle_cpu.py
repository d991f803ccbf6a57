"""Idle time counts only on the cores that this process may use."""

import os

from runtime.system.idle_cpu import idle_cpu_s


def test_idle_time_is_that_of_our_cores(tmp_path):
    cores, statistics = os.sched_getaffinity(0), tmp_path / "stat"
    assert idle_cpu_s(statistics) == 0
    lines = [f"cpu{core} 1 2 3 400 100 6 7" for core in ("", *cores, max(cores) + 1)]
    statistics.write_text("\n".join([*lines, "intr 1 2 3"]))
    assert idle_cpu_s(statistics) == 400 * len(cores) / os.sysconf("SC_CLK_TCK")
