"""The engine's TLS certificate from the deployment's CA. Each instance generates a new private key at each start."""

import re
from collections.abc import Awaitable, Callable
from typing import Final

from clients.sql_certificate import SqlCertificate
from cluster.routing.endpoint import label_of, wildcard_of
from db_instance.engines.local_writes import write_in_thread
from db_instance.engines.paths import LOCAL
from runtime.tls.directory import Tls
from volume.ids import MAIN_VOLUME

AUTHORITY: Final = f"{LOCAL}/authority.crt"

Write = Callable[[str, bytes], object]
"""Writes a file of this name into the engine's local directory."""


class Identity(SqlCertificate):
    """An engine's certificate, and the files from which the engine reads it."""

    def __init__(self, tls: Tls, instance: str, host: str, cluster: str = MAIN_VOLUME) -> None:
        names = [f"{label_of(instance)}.sixfold"] if re.fullmatch(r"[A-Za-z0-9-]+", instance) else []
        if wildcard := wildcard_of(cluster):
            names = [wildcard]
        super().__init__(tls, instance, [host, *names])
        self._written = ""

    @property
    def peers_have_one(self) -> bool:
        """False while the deployment accepts plaintext connections, because a writer may then still have a
        self-signed certificate."""
        return not self._tls.policy.accepts_plain

    def write(self, write: Write) -> None:
        self._writer(write)()

    def _writer(self, write: Write) -> Callable[[], None]:
        """Return a function that writes the current files, even if the certificate is renewed meanwhile."""
        files = {
            "authority.crt": self._tls.authority,
            "server.key": self.key,
            "server.crt": self.certificate,
        }

        def write_all() -> None:
            for name, text in files.items():
                write(name, text.encode())
            self._written = files["server.crt"]

        return write_all

    async def keep_written(self, write: Write, reload: Callable[[], Awaitable[None]]) -> None:
        """Install each renewed certificate in the running engine, until cancelled."""
        while True:
            while self._written != self.certificate:
                await write_in_thread(self._writer(write))
                await reload()
            await self._renewed.wait()
