"""Who has sent the request that a handler is answering."""

import ipaddress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from runtime.addresses import host_and_port
from runtime.socket_owner import owner_of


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
        """The owner of the caller's socket, if that is on loopback and still open."""
        return owner_of(self.address, self.called) if self.is_local else None


NOBODY: Final = Caller()
_current: Final = ContextVar("caller", default=NOBODY)


def caller() -> Caller:
    """Inside a handler, and in the tasks that it starts. Elsewhere NOBODY."""
    return _current.get()


def set_caller(who: Caller) -> None:
    """For the rest of this task."""
    _current.set(who)
