"""System calls work with a Python or a C library that lacks their wrappers."""

import os
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from runtime.system import linux

_WITH_OLD_GLIBC = """
import ctypes, signal

class OldGlibc(ctypes.CDLL):
    def __getattr__(self, name):
        if self._name is None and name.startswith("timer_"):
            raise AttributeError(name)
        return super().__getattr__(name)

ctypes.CDLL = OldGlibc
from runtime.system.linux import Deadline
Deadline().set(0)
signal.pause()
"""


def test_a_pidfd_becomes_readable_when_its_process_exits(monkeypatch):
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        descriptor = linux.pidfd_open(process.pid)
        assert not select.select([descriptor], [], [], 0)[0]
    assert select.select([descriptor], [], [], 0)[0]
    os.close(descriptor)
    with pytest.raises(ProcessLookupError):
        linux.pidfd_open(process.pid)


def test_the_deadline_kills_its_process_if_only_librt_has_timers():
    done = subprocess.run([sys.executable, "-S", "-c", _WITH_OLD_GLIBC], cwd=Path(linux.__file__).parents[2])
    assert done.returncode == -signal.SIGKILL
