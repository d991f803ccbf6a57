"""PostgreSQL's files in the instance's local folder: settings and certificate. Every start writes the settings anew."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from ipaddress import ip_address
from typing import Final

from db_instance.engines.engine import buffer_mib
from db_instance.engines.local_folder import LocalFolder
from db_instance.engines.paths import DATA, LOCAL
from db_instance.engines.postgres.settings import DEFAULTS, HOLD_FILE, configuration, options
from runtime.memory import usable_bytes
from volume.postgres_settings import FILES

_ACCESS: Final = """\
local   all,replication all              trust
host    all,replication all 127.0.0.0/8  trust
host    all,replication all ::1/128      trust
"""
"""pg_hba.conf: clients on this machine need no password."""

_REMOTE_ACCESS: Final = "hostssl all,replication all all          scram-sha-256\n"
"""Clients on other machines need TLS and a password."""


class PostgresFolder(LocalFolder):
    def write_settings(
        self, addresses: tuple[str, ...], port: int, chosen: Mapping[str, str], fixed: Mapping[str, str]
    ) -> list[str]:
        """Write the files that PostgreSQL reads at its start. Returns the words for its command line.

        `chosen`: settings that the user has given with --set. `fixed`: settings that override them.
        """
        remote = not all(ip_address(address).is_loopback for address in addresses)
        defaults = configuration({**DEFAULTS, "shared_buffers": f"{buffer_mib(usable_bytes())}MB"})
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
                    name: self.copy(name, value) if name in FILES else value for name, value in chosen.items()
                },
                **fixed,
                "config_file": f"{LOCAL}/postgresql.conf",
                "unix_socket_directories": f"{LOCAL}/run",
                "listen_addresses": ",".join(addresses),
                "port": str(port),
            }
        )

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
