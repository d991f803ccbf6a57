"""A network namespace for measurements with TLS.

`sixfold up --listen`, which enables TLS, refuses a loopback address. In a namespace, it opens no port to other machines.
"""

import ctypes
import os
from typing import Final

from bench.harness.commands import run
from bench.harness.errors import BenchFailed

ADDRESS: Final = "10.99.0.1"
_CLONE_NEWNET: Final = 0x40000000


def enter() -> None:
    """Move this thread, and whatever it starts later, to a new namespace whose loopback interface has ADDRESS."""
    if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWNET) != 0:
        reason = os.strerror(ctypes.get_errno())
        raise BenchFailed(f"cannot create a network namespace: {reason}. Run --secure as root.")
    run(["ip", "link", "set", "lo", "up"])
    run(["ip", "address", "add", f"{ADDRESS}/32", "dev", "lo"])
