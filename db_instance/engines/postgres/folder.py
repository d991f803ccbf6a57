"""An instance's local folder for PostgreSQL: socket, temporary files, settings and certificate.

PostgreSQL's user owns it and sees it as /sixfold/local. Every start writes the settings anew.
"""

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from db_instance.engines.engine import EngineError
from db_instance.engines.owner import Owner
from db_instance.engines.postgres.settings import (
    DATA,
    DEFAULTS,
    FILES,
    HOLD_FILE,
    LOCAL,
    configuration,
    options,
    shared_buffers,
)
from runtime.memory import usable_bytes

_ACCESS: Final = """\
local   all,replication all              trust
host    all,replication all 127.0.0.0/8  trust
host    all,replication all ::1/128      trust
"""
"""pg_hba.conf: clients on this machine need no password."""

_REMOTE_ACCESS: Final = "hostssl all,replication all all          scram-sha-256\n"
"""Clients on other machines need TLS and a password."""


class PostgresFolder:
    def __init__(self, path: Path, owner: Owner) -> None:
        self.path = path
        self._owner = owner
        self.temporary = path / "tmp"
        for folder in (path, self._sockets, self.temporary):
            folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        # The folder may have served a volume with another owner.
        for each in (path, *path.iterdir(), *self._sockets.iterdir()):
            os.chown(each, *owner, follow_symlinks=False)

    @property
    def _sockets(self) -> Path:
        return self.path / "run"

    @contextmanager
    def sockets(self) -> Iterator[str]:
        """A short path for the socket's folder. The full path may be longer than a UNIX address, which has 107 bytes."""
        folder = os.open(self._sockets, os.O_PATH | os.O_DIRECTORY)
        try:
            yield f"/proc/self/fd/{folder}"
        finally:
            os.close(folder)

    def write_settings(
        self, addresses: tuple[str, ...], port: int, chosen: Mapping[str, str], fixed: Mapping[str, str]
    ) -> list[str]:
        """Write the files that PostgreSQL reads at its start. Returns the words for its command line.

        `chosen`: settings that the user has given with --set. `fixed`: settings that override them.
        """
        remote = not all(ip_address(address).is_loopback for address in addresses)
        defaults = configuration({**DEFAULTS, "shared_buffers": shared_buffers(usable_bytes())})
        defaults += configuration({"include_if_exists": HOLD_FILE})
        # The file on the volume contains what `initdb` has found out, such as the time zone.
        self.write("postgresql.conf", f"include = '{DATA}/postgresql.conf'\n{defaults}".encode())
        self.write("pg_hba.conf", (_ACCESS + _REMOTE_ACCESS * remote).encode())
        self.write("pg_ident.conf", b"")
        encrypts = remote or any(name.lower() == "ssl" for name in chosen)
        if encrypts and not (self.path / "server.key").exists():
            from db_instance.engines.certificate import self_signed  # slow to import, and often not needed

            key, certificate = self_signed()
            self.write("server.crt", certificate)
            self.write("server.key", key)
        return options(
            {
                "ssl": "on" if remote else "off",
                "ssl_cert_file": f"{LOCAL}/server.crt",
                "ssl_key_file": f"{LOCAL}/server.key",
                "hba_file": f"{LOCAL}/pg_hba.conf",
                "ident_file": f"{LOCAL}/pg_ident.conf",
                **{
                    name: self._copy(name, value) if name in FILES else value
                    for name, value in chosen.items()
                },
                **fixed,
                "config_file": f"{LOCAL}/postgresql.conf",
                "unix_socket_directories": f"{LOCAL}/run",
                "listen_addresses": ",".join(addresses),
                "port": str(port),
            }
        )

    def _copy(self, name: str, file: str) -> str:
        try:
            self.write(name, Path(file).read_bytes())
        except OSError as error:
            raise EngineError(f"--set {name}={file}: {error.strerror}") from None
        return f"{LOCAL}/{name}"

    @contextmanager
    def clients_refused(self) -> Iterator[None]:
        """A server that reads its settings meanwhile admits only its instance."""
        files = (self.path / "pg_hba.conf", self.path / "hba_file")
        rules = {file.name: file.read_bytes() for file in files if file.exists()}
        for name in rules:
            self.write(name, b"local all all trust\n")
        yield
        for name, content in rules.items():
            self.write(name, content)

    def write(self, name: str, content: bytes) -> Path:
        path = self.path / name
        path.unlink(missing_ok=True)
        path.touch(mode=0o600)
        os.chown(path, *self._owner)
        path.write_bytes(content)
        return path
