"""The watchdog's loop, with a child that only waits."""

import signal
import subprocess
import sys

# After a freeze, `sigtimedwait` returns whatever was on the stack. This replaces it with a known invalid signal.
_WATCHDOG = """
import os, signal, subprocess
from db_instance.engines import watchdog

child = subprocess.Popen(["cat"])
signal.pthread_sigmask(signal.SIG_BLOCK, watchdog._HANDLED)
results = [signal.struct_siginfo((number, 0, 0, 0, 0, 0, 0)) for number in (32_767, signal.SIGTERM)]
signal.sigtimedwait = lambda signals, _: results.pop(0) if results else signal.sigwaitinfo(signals)
os._exit(watchdog._supervise(child.pid, lambda: 1.0))
"""


def test_an_invalid_signal_after_a_freeze_is_ignored():
    with subprocess.Popen([sys.executable, "-c", _WATCHDOG], stdin=subprocess.PIPE) as watchdog:
        assert watchdog.wait(60) == 128 + signal.SIGTERM
