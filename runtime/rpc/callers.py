"""The identity of the client whose request a handler is serving."""

import ipaddress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from runtime.network.addresses import host_and_port
from runtime.network.socket_owner import owner_of


@dataclass(frozen=True)
class Caller:
    """What a server knows about a client: its address and the credentials that it has presented."""

    address: str = ""
    """The client's HOST:PORT. Empty if the call did not come through a socket."""
    name: str = ""
    """The machine name in the client's certificate. Empty without a certificate."""
    token: str = field(default="", repr=False)
    """The token as the client sent it. It has not been verified yet."""
    is_encrypted: bool = False
    called: str = ""
    """The server's HOST:PORT on this connection."""

    @property
    def host(self) -> str:
        return host_and_port(self.address)[0] if self.address else ""

    @property
    def is_local(self) -> bool:
        """True if the client has connected over loopback."""
        return bool(self.address) and ipaddress.ip_address(self.host).is_loopback

    @cached_property
    def user_id(self) -> int | None:
        """The owner of the caller's socket, if that is on loopback and still open."""
        return owner_of(self.address, self.called) if self.is_local else None


NO_CALLER: Final = Caller()
_current: Final = ContextVar("caller", default=NO_CALLER)


def caller() -> Caller:
    """Return the current client, in a handler and in the tasks that it starts. Elsewhere return NO_CALLER."""
    return _current.get()


def set_caller(who: Caller) -> None:
    """Set the current client for the rest of this task."""
    _current.set(who)
