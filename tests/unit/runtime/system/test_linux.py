"""System calls work with a Python or a C library that lacks their wrappers."""

import os
import re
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


_NEEDS_A_NEWER_BUILD = re.compile(
    r"(?<!`)\b(os\.(RWF_|MFD_|GRND_|P_PIDFD|PIDFD_|O_TMPFILE|memfd_create|pidfd_open|copy_file_range|getrandom)"
    r"|signal\.pidfd_send_signal|fcntl\.(F_\w*SEAL|F_OFD_|FICLONE)|mmap\.MADV_FREE|select\.EPOLLEXCLUSIVE"
    r"|socket\.(TCP_NOTSENT_LOWAT|SO_INCOMING_CPU|IPPROTO_MPTCP))"
)


def test_the_product_uses_nothing_that_a_python_for_glibc_2_17_lacks():
    root = Path(linux.__file__).parents[2]
    packages = [each.parent for each in root.glob("*/__init__.py") if each.parent.name != "tests"]
    sources = [file for package in packages for file in package.rglob("*.py")]
    assert Path(linux.__file__) in sources
    assert not [(file, it[0]) for file in sources if (it := _NEEDS_A_NEWER_BUILD.search(file.read_text()))]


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
