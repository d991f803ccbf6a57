"""The accounting of the busiest threads in bench/throughput/serial.py."""

import subprocess
import sys

import pytest

from bench.harness.errors import BenchFailed
from bench.harness.processes import thread_cpu_seconds
from bench.throughput.serial import ThreadMeter, Usage, row_of
from tests.harness.waiting import wait_until

_TWO_THREADS = """
import threading, time
def burn(seconds):
    until = time.thread_time() + seconds
    while time.thread_time() < until: pass
def second():
    burn(0.05); print(flush=True); input()
burn(0.2); print(flush=True); input()
burn(0.05); threading.Thread(target=second).start()
"""


def test_the_busiest_thread_counts_from_the_start_of_the_meter():
    words = [sys.executable, "-Sc", _TWO_THREADS]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        process.stdout.readline()
        meter = ThreadMeter({"instance": [process.pid]})
        process.stdin.write(b"\n")
        process.stdout.readline()
        used = meter.read(2)["instance"]
        process.stdin.write(b"\n")
    assert 0 == used.engine_s < used.busiest_thread_s < used.process_s
    with pytest.raises(BenchFailed, match="has exited"):
        meter.read(2)


def test_a_thread_that_has_exited_still_counts():
    program = _TWO_THREADS.replace("burn(0.05); print(flush=True); input()", "burn(0.2); print(flush=True)")
    words = [sys.executable, "-Sc", f"{program}input()"]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        process.stdout.readline()
        meter = ThreadMeter({"instance": [process.pid]})
        process.stdin.write(b"\n")
        process.stdout.readline()
        wait_until(lambda: len(thread_cpu_seconds(process.pid)) == 1)
        used = meter.read(1)["instance"]
        process.stdin.write(b"\n")
    assert used.busiest_thread_s > 0.4 * used.process_s  # one of two threads has at least half


def test_cores_are_the_median_of_the_rounds_ratios():
    rounds = [Usage(1e-6, 2e-6, 4e-6), Usage(2e-6, 4e-6, 4e-6), Usage(3e-6, 3e-6, 9e-6)]
    assert row_of("load", rounds) == ["load", "3.00 (2.00 to 4.00)", "2.00", "4.00", "2.00", "3.00"]
