"""A network namespace for a test and the programs that it starts. Needs root."""

import ctypes
import fcntl
import os
import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

import pytest

OTHER_ADDRESS: Final = "192.0.2.1"
"""An address of the namespace that programs do not take for loopback."""

_CLONE_NEWNET, _SIOCSIFFLAGS, _SIOCSIFADDR, _IFF_UP = 0x40000000, 0x8914, 0x8916, 1


@contextmanager
def own_network() -> Iterator[None]:
    """Move this thread into an empty network. Raises PermissionError if the system forbids that.

    Do not use gRPC in this process meanwhile: its threads would be in the wrong network, now or afterwards.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as before:
        _check(libc.unshare(_CLONE_NEWNET))
        try:
            with socket.socket() as handle:
                fcntl.ioctl(handle, _SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", _IFF_UP))
                address = socket.inet_aton(OTHER_ADDRESS)
                fcntl.ioctl(
                    handle, _SIOCSIFADDR, struct.pack("16sH2x4s16x", b"lo:1", socket.AF_INET, address)
                )
            yield
        finally:
            _check(libc.setns(before.fileno(), _CLONE_NEWNET))


@contextmanager
def own_network_or_skip() -> Iterator[None]:
    with ExitStack() as stack:
        try:
            stack.enter_context(own_network())
        except PermissionError:
            pytest.skip("this test needs a network of its own (CAP_SYS_ADMIN and CAP_NET_ADMIN)")
        yield


def _check(result: int) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
