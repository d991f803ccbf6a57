"""Leads new clients of a stale cluster endpoint to a reader, where the writer's engine listens at that endpoint itself.

The engine cannot stop listening there without a restart. But it passes each new connection to its instance
(engines/admission.py), which can keep the connection and relay it.
"""

import asyncio
import socket
from contextlib import closing, suppress
from functools import partial
from typing import Final

from cluster.faults import NOT_STALE, Fault, FaultKind
from db_instance.faults.injector import FaultInjector
from runtime.clock import Clock
from runtime.loops import poll_until
from runtime.network.addresses import host_and_port
from runtime.network.engine_sockets import connect_for, may_connect
from runtime.network.other_users import unmapped
from runtime.rpc.pipe import PipeEnd

_SESSIONS_MAX: Final = 500
"""Each takes two of the instance's descriptors. Further clients are disconnected."""

_CONNECT_S: Final = 1.0
_RETRY_S: Final = 0.1
_READER_WAIT_S: Final = 30.0
"""The only reader may be the previous writer, which is still starting."""


class StaleEndpointRelay:
    """Relays connections to a reader. They stay there when the endpoint is no longer stale."""

    def __init__(self, endpoint: str | None, own: str, faults: FaultInjector, clock: Clock) -> None:
        """`own` is the SQL address of this instance."""
        self.stale = NOT_STALE
        self._endpoint = host_and_port(endpoint) if endpoint and endpoint != own else None
        self._own = own
        self._faults = faults
        self._clock = clock
        self._sessions: set[asyncio.Task[None]] = set()

    @property
    def _fault(self) -> Fault | None:
        """The fault, while it makes the endpoint stale."""
        found = (each for each in self._faults.active if each.kind is FaultKind.STALE_ENDPOINT)
        return next(found, None) if self._clock.now() < self.stale.until_s else None

    def take_over(self, connection: socket.socket, client: str) -> bool:
        """Relay the connection if it has arrived at the stale endpoint, and return whether it has. Raises OSError."""
        host, port, *_ = connection.getsockname()
        if not self._fault or (unmapped(host), port) != self._endpoint:
            return False
        if len(self._sessions) < _SESSIONS_MAX:
            self._sessions.add(task := asyncio.create_task(self._relay(connection.dup(), client)))
            task.add_done_callback(self._sessions.discard)
        return True

    async def _relay(self, connection: socket.socket, host: str) -> None:
        try:
            _, client = await asyncio.get_running_loop().connect_accepted_socket(PipeEnd, connection)
        except OSError:  # the client is gone
            return connection.close()
        with closing(client.transport):
            if await poll_until(partial(self._try_all, client, host), _RETRY_S, _READER_WAIT_S):
                await client.closed.wait()

    async def _try_all(self, client: PipeEnd, host: str) -> bool:
        """Return whether the client is connected, or has left. One that waits beyond the stale time gets the writer."""
        fault = self._fault
        for engine, port in map(host_and_port, self.stale.readers if fault else (self._own,)):
            if may_connect(host, engine) and not client.closed.is_set():
                with suppress(OSError):
                    async with asyncio.timeout(_CONNECT_S):
                        client.join(await connect_for(host, PipeEnd, engine, port))
                    if fault:
                        self._faults.effects.add(fault.began_s)
                    return True
        return client.closed.is_set()
