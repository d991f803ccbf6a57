"""The engine's certificate from the cluster's authority. Its key is the instance's own, and new at each start."""

import asyncio
from collections.abc import Awaitable, Callable
from importlib import import_module
from typing import Final

from clients.trust import certify_engine
from db_instance.engines.paths import LOCAL
from runtime.clock import Clock, until_tick
from runtime.events import get_logger
from runtime.tls import LOOK_S, Tls
from runtime.transport import Transport
from volume.errors import VolumeError

events = get_logger("instance")

AUTHORITY: Final = f"{LOCAL}/authority.crt"
_RENEW_S: Final = 30 * 86_400
_AGAIN_S: Final = 0.2

Write = Callable[[str, bytes], object]
"""Writes a file of this name into the engine's local folder."""


class Identity:
    def __init__(self, tls: Tls, instance: str, host: str) -> None:
        self.is_ready: Final = asyncio.Event()
        self._tls = tls
        self._instance = instance
        self._host = host
        self._key = self._certificate = self._written = ""
        self._renewed = asyncio.Event()

    @property
    def peers_have_one(self) -> bool:
        """While the cluster accepts plain connections, a writer may still have signed its certificate itself."""
        return not self._tls.policy.accepts_plain

    def write(self, write: Write) -> None:
        files = {
            "authority.crt": self._tls.authority,
            "server.key": self._key,
            "server.crt": self._certificate,
        }
        for name, text in files.items():
            write(name, text.encode())
        self._written = self._certificate

    async def keep_written(self, write: Write, reload: Callable[[], Awaitable[None]]) -> None:
        """Until cancelled: give a running engine each new certificate."""
        while True:
            self._renewed.clear()
            if self._written != self._certificate:
                self.write(write)
                await reload()
            await self._renewed.wait()

    async def keep_certified(self, transport: Transport, control: str, clock: Clock) -> None:
        """Until cancelled. A machine that joins passes clients on to this engine, so it must be named, too."""
        library = await asyncio.to_thread(import_module, "runtime.certificates")
        self._key = library.make_key()
        request, named, due_s, complaint = library.make_request(self._key), [""], 0.0, ""
        while True:
            if (hosts := self._hosts()) != named or clock.now() >= due_s:
                try:
                    self._certificate = await certify_engine(
                        transport, control, self._instance, hosts, request
                    )
                except VolumeError as error:
                    if complaint != (complaint := str(error)):
                        events.warning("engine.not_certified", reason=complaint)
                else:
                    named, due_s, complaint = hosts, clock.now() + _RENEW_S, ""
                    self.is_ready.set()
                    self._renewed.set()
            await clock.sleep(until_tick(LOOK_S) if self._certificate else _AGAIN_S)

    def _hosts(self) -> list[str]:
        self._tls.refresh()
        names = (
            f"{each}.sixfold"
            for each in ("cluster", "reader", self._instance)
            if each.isalnum() and each.isascii()
        )
        return [self._host, *self._tls.policy.hosts, "127.0.0.1", "localhost", *names]
