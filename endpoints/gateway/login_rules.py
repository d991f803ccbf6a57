"""Caches the login and TLS rules of a cluster's writer."""

import asyncio
from contextlib import suppress
from typing import Final

from clients.instance import ask_login
from cluster.engine import LoginRules
from endpoints.gateway.cluster_proxy import TICK_S, ClusterProxy
from runtime.rpc.transport import Transport
from volume.errors import VolumeError

_FRESH_S: Final = 1.0


class LoginRulesCache:
    """The login rules of one cluster. The writer is asked at most once a second."""

    def __init__(self, proxy: ClusterProxy, transport: Transport) -> None:
        self.proxy: Final = proxy
        self.rules: LoginRules | None = None
        self._transport = transport
        self._asking = asyncio.Lock()
        self._asked_s = -_FRESH_S

    async def refresh(self) -> LoginRules | None:
        """Return the current rules, or the cached ones while no writer responds."""
        async with self._asking:
            writer, clock = self.proxy.known_writer, asyncio.get_running_loop().time
            if writer and writer.serves and clock() >= self._asked_s + (_FRESH_S if self.rules else TICK_S):
                with suppress(VolumeError):
                    self.rules = await ask_login(self._transport, writer.address, "", _FRESH_S)
                self._asked_s = clock()
        return self.rules
