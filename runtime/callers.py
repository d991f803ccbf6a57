"""Who has sent the request that a handler is answering."""

import ipaddress
import struct
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Final

from runtime.addresses import host_and_port

_ESTABLISHED: Final = "01"
_TRIES: Final = 3
"""The kernel's list of sockets may skip a line while other sockets come and go."""


@dataclass(frozen=True)
class Caller:
    address: str = ""
    """HOST:PORT of the caller's end. Empty if the call came through no socket."""
    name: str = ""
    """Of the machine whose certificate the caller has shown. Empty without a certificate."""
    token: str = field(default="", repr=False)
    """As the caller has sent it: nobody has checked it yet."""
    is_encrypted: bool = False
    called: str = ""
    """HOST:PORT of our end."""

    @property
    def host(self) -> str:
        return host_and_port(self.address)[0] if self.address else ""

    @property
    def is_local(self) -> bool:
        """Has it come over loopback?"""
        return bool(self.address) and ipaddress.ip_address(self.host).is_loopback

    @cached_property
    def user_id(self) -> int | None:
        """The owner of the caller's socket, if that is on loopback and still open. The first use takes milliseconds."""
        for _ in range(_TRIES if self.is_local else 0):
            for table, is_v6 in (("tcp", False), ("tcp6", True)):
                ends = f"{_as_listed(self.address, is_v6)} {_as_listed(self.called, is_v6)} {_ESTABLISHED} "
                with suppress(OSError), Path("/proc/net", table).open() as lines:
                    for fields in (line.split() for line in lines if ends in line):
                        if fields[9] != "0":  # a closed socket has no inode, and seems to be root's
                            return int(fields[7])
        return None


def _as_listed(address: str, is_v6: bool) -> str:
    host, port = host_and_port(address)
    packed = ipaddress.ip_address(host).packed
    if is_v6 and len(packed) == 4:
        packed = bytes(10) + b"\xff\xff" + packed
    return "".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", packed)) + f":{port:04X}"


NOBODY: Final = Caller()
_current: Final = ContextVar("caller", default=NOBODY)


def caller() -> Caller:
    """Inside a handler, and in the tasks that it starts. Elsewhere NOBODY."""
    return _current.get()


def set_caller(who: Caller) -> None:
    """For the rest of this task."""
    _current.set(who)
