"""The benchmarks' arithmetic, parsers, accounting of CPU time, and page."""

import os
import shutil
import subprocess
import sys

import pytest

from bench import pgbench, script, sysbench
from bench.comparison import Comparison
from bench.errors import BenchFailed
from bench.lag import lag_ms
from bench.machine import check_idle
from bench.page import command_of
from bench.processes import ProcessClass, cpu_seconds_by_class
from bench.rounds import percentile, spread
from bench.run import parse_settings
from bench.sample import Commits, Run, Sample, observe
from bench.tables import TextTable
from bench.turns import order


def test_a_figure_shows_its_range():
    assert spread([1.0, 3.0, 1.25]) == "1.25 (1.00 to 3.00)"
    assert spread([1200.0], digits=0) == "1,200"


def test_percentiles_use_the_nearest_rank():
    assert [percentile(range(100, 0, -1), each) for each in (50, 95, 99)] == [50, 95, 99]
    assert percentile([7], 99) == 7


def test_each_round_begins_with_another_side():
    assert list(order(2, rounds=3)) == [0, 1, 1, 0, 0, 1]
    assert list(order(3, rounds=2)) == [0, 1, 2, 1, 2, 0]


def test_latencies_come_from_the_third_field_of_the_pgbench_log():
    log = "".join(f"3 {number} {number * 1000} 0 1798279691 52\n" for number in range(1, 101))
    assert pgbench.latencies_of(log) == [50, 95, 99]


def test_latencies_come_from_the_histogram_of_sysbench():
    text = """
       value  ------------- distribution ------------- count
       1.500 |**************************************** 50
       2.500 |*************************************    46
      10.090 |**                                       3
    1013.597 |                                         1
    transactions:                        100    (50.00 per sec.)
"""
    assert sysbench.latencies_of(text) == [1.5, 2.5, 10.09]


def test_the_ratio_is_the_median_of_the_rounds_ratios():
    comparison = Comparison("peer")
    theirs, ours = ([Sample(value) for value in side] for side in ((100, 200, 400), (300, 100, 800)))
    comparison.add("writes", "tps", [theirs, ours])
    comparison.add("redo", "bytes", [theirs, ours], less_is_better=True)
    assert comparison.results.rows == [
        ("writes", "2.00 (0.50 to 3.00)", "300 tps", "200 tps"),
        ("redo", "0.50 (0.33 to 2.00)", "300 bytes", "200 bytes"),
    ]


class Database:
    """A database stub without processes or readers, which reports the given counters in order."""

    def __init__(self, *commits):
        self._commits = iter(commits)

    def classes(self):
        return {}

    def commits(self):
        return next(self._commits)


@pytest.mark.parametrize(
    ("commits", "shown"), [((Commits(100, 100), Commits(300, 250)), True), ((None, None), False)]
)
def test_the_fast_path_is_shown_only_if_the_writer_counts_it(commits, shown):
    side, comparison = Database(*commits), Comparison("peer")
    ours = observe(side, [side], lambda: Run(10, 5.0, (1, 2, 3)), probes_lag=False)
    comparison.add("writes", "tps", [[Sample(4.0, latencies_ms=(4, 5, 6))], [ours]])
    table = str(comparison.latencies)
    assert ("Fast path" in table, "75.0%" in table) == (shown, shown)


def test_the_lag_probe_waits_for_the_position_that_it_saw_first():
    class Replication:
        """A replication stub for the lag probe."""

        written = replayed = 5

        def position(self):
            self.written += 3
            return self.written

        def has_replayed(self, position):
            self.replayed += 1
            return self.replayed >= position

    replication = Replication()
    lag_ms(replication)
    assert replication.replayed == 8


def test_cpu_time_is_attributed_by_the_process_tree(tmp_path):
    """A shell represents the instance, and copies of a shell named `postgres` the engine."""
    postgres = shutil.copy("/bin/bash", tmp_path / "postgres")
    walsender = f"(exec -a 'postgres: walsender' {postgres} -c 'echo ready; read'); true"
    instance = "import subprocess, sys; subprocess.run(sys.argv[1:])"
    words = [sys.executable, "-c", instance, postgres, "-c", walsender]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        assert writer.stdout.readline() == b"ready\n"
        as_writer = cpu_seconds_by_class(
            {os.getpid(): ProcessClass.OTHERS, writer.pid: ProcessClass.WRITER_INSTANCE}
        )
        as_reader = cpu_seconds_by_class({writer.pid: ProcessClass.READER_INSTANCE})
    assert set(as_writer) == {"others", "writer's instance", "writer's engine", "walsenders"}
    assert set(as_reader) == {"reader's instance", "reader's engine"}
    assert all(as_writer.values())


def test_a_busy_machine_is_refused():
    check_idle(0.05)
    with pytest.raises(BenchFailed, match=r"busy.*0\.50 cores.*--allow-busy"):
        check_idle(0.5)


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("", (3, 5, 10)),
        ("--sustained", (300, 1, 100)),
        ("--sustained --seconds 60", (60, 1, 100)),
        ("--quick --rounds 2", (2, 2, 10)),
    ],
)
def test_options_override_the_defaults_of_a_mode(words, expected):
    settings = parse_settings(words.split())
    assert (settings.seconds, settings.rounds, settings.scale) == expected


PAGE_TEXT = "prose\n<!-- bench: idle -->\nold\n<!-- end -->\n<!-- bench: idle-2 -->\nother\n<!-- end -->\n"


@pytest.fixture
def run_script(tmp_path, monkeypatch):
    """Runs a script whose measurement adds a row and then calls `finish`. Returns its exit status and the page."""
    page = tmp_path / "benchmarks.md"
    page.write_text(PAGE_TEXT)
    monkeypatch.setattr(script, "PAGE", page)
    monkeypatch.setattr(script, "used_cores", lambda: 0.0)
    monkeypatch.setattr(script, "catch_interrupts", lambda: None)

    def run(*words, section="idle", finish=lambda: None):
        def measure(_folder):
            table.add("rest", "0.5")
            finish()

        monkeypatch.setattr(sys, "argv", ["idle.py", "--dir", str(tmp_path), *words])
        parser, table = script.parser_of("bench.idle", None), TextTable(("what", "cores"))
        script.add_comparison_options(parser)
        return script.report({section: [table]}, parser.parse_args(), measure), page.read_text()

    return run


def test_write_replaces_only_the_scripts_section(run_script):
    status, page = run_script("--write", "--rounds", "2")
    assert status == 0
    assert page.startswith('prose\n<!-- bench: idle -->\n\n- Command: `make bench-idle ARGS="--rounds 2"`\n')
    assert page.endswith("| rest |   0.5 |\n\n<!-- end -->\n<!-- bench: idle-2 -->\nother\n<!-- end -->\n")
    assert "\nold\n" not in page


def test_the_page_changes_only_after_a_complete_measurement_of_this_checkout(run_script):
    def fail():
        raise BenchFailed("a transaction failed")

    assert run_script() == (0, PAGE_TEXT)
    assert run_script("--write", finish=fail) == (1, PAGE_TEXT)
    assert run_script("--write", "--before", "older", finish=pytest.fail) == (1, PAGE_TEXT)
    assert run_script("--write", section="unknown", finish=pytest.fail) == (1, PAGE_TEXT)


def test_the_recorded_command_omits_the_paths_of_one_machine():
    words = ["--keep=/data", "--only", "TPC-B, 1", "--base-port", "21000", "--write"]
    assert command_of("bench.run", words) == "make bench ARGS=\"--only 'TPC-B, 1'\""
    assert command_of("bench.many_groups", ["--write"]) == "make bench-many-groups"
