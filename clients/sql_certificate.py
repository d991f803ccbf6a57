"""The certificate that SQL clients see, at an engine or at a gateway. The deployment's CA signs it."""

import asyncio
import os
from collections.abc import Sequence
from importlib import import_module
from typing import Final

from clients.pki import certify_engine
from runtime.clock import Clock, until_tick
from runtime.installation import module_name
from runtime.loops import ErrorLog, Signal
from runtime.rpc.transport import Transport
from runtime.tls.directory import RELOAD_S, Tls, confirm
from volume.errors import VolumeError

_RENEW_S: Final = 30 * 86_400
_RETRY_S: Final = 0.2


class SqlCertificate:
    """A certificate that names all of the cluster's endpoints.

    Each renewal has a new key.
    """

    def __init__(self, tls: Tls, name: str, hosts: Sequence[str]) -> None:
        """`hosts`: the addresses and DNS names that only this process has."""
        self.is_ready: Final = asyncio.Event()
        self.key = self.certificate = ""
        self._tls = tls
        self._name = name
        self._own_hosts = hosts
        self._renewed = Signal()
        self._hosts_changed = Signal()

    def set_own_hosts(self, hosts: Sequence[str]) -> None:
        """Replace the constructor's `hosts`. `is_ready` is clear until the certificate names the added ones."""
        if hosts != self._own_hosts:
            if not set(hosts) <= set(self._own_hosts):
                self.is_ready.clear()
            self._own_hosts = hosts
            self._hosts_changed.set()

    async def renew_loop(self, transport: Transport, control: str, clock: Clock) -> None:
        """Obtain and renew the certificate until cancelled.

        A machine that joins relays clients to this process, so the certificate must name its host too.
        """
        library = await asyncio.to_thread(import_module, module_name("runtime.tls.certificates"))
        named, authority, due_s = [""], "", 0.0
        errors = ErrorLog("engine.not_certified", VolumeError)
        while True:
            if (hosts := self._hosts()) != named or self._tls.authority != authority or clock.now() >= due_s:
                with errors:
                    key, trusted = library.make_key(), self._tls.authority
                    request = library.make_request(key)
                    self.certificate = await certify_engine(transport, control, self._name, hosts, request)
                    self.key, named, authority, due_s = key, hosts, trusted, clock.now() + _RENEW_S
                    self._renewed.set()
            if self.certificate and set(self._own_hosts) <= set(named):
                self.is_ready.set()
            confirm(self._tls.folder, self._name, authority)
            await self._hosts_changed.wait(until_tick(RELOAD_S) if self.certificate else _RETRY_S)

    def _hosts(self) -> list[str]:
        self._tls.refresh()
        shared = ("127.0.0.1", "localhost", "cluster.sixfold", "reader.sixfold")
        of_service = os.environ.get("SIXFOLD_SQL_NAMES", "").replace(",", " ").split()
        return [*self._own_hosts, *self._tls.policy.hosts, *shared, *of_service]
