"""PostgreSQL's files in the instance's local directory: settings and certificate. Every start rewrites the settings."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from ipaddress import ip_address
from pathlib import Path

from cluster.settings.postgres_settings import FILES
from db_instance.engines.engine import buffer_mib
from db_instance.engines.listening import proxy_host
from db_instance.engines.local_directory import LocalDirectory
from db_instance.engines.owner import Owner
from db_instance.engines.paths import DATA, LOCAL, VOLUME
from db_instance.engines.postgres.configuration.access import HbaRules, tightened, usual_rules
from db_instance.engines.postgres.configuration.settings import (
    DEFAULTS,
    FULL_PAGES_FILE,
    HOLD_FILE,
    PARAMETERS_FILE,
    configuration,
    options,
)
from db_instance.engines.private_arguments import Arguments, with_placeholders
from runtime.system.cgroups import usable_bytes


class PostgresLocalDirectory(LocalDirectory):
    """The local directory with PostgreSQL's configuration files and certificate."""

    def __init__(self, path: Path, owner: Owner) -> None:
        super().__init__(path, owner)
        self.memory_bytes = usable_bytes()
        self._access = HbaRules()
        self._rules = "pg_hba.conf", ""
        """The name of the HBA file, and its text before the cluster's parameters tighten it."""

    def write_parameters(self, settings: str, access: HbaRules) -> None:
        """Write the cluster's parameters. Call this before `write_settings`, and whenever they change."""
        self._access = access
        if access.tightens:
            self.make_certificate()
            settings += configuration({"ssl": "on"})
        self._write_rules()
        self.write(PARAMETERS_FILE, settings.encode())

    def _write_rules(self) -> None:
        name, rules = self._rules
        self.write(name, tightened(rules, self._access).encode(errors="surrogateescape"))

    def make_certificate(self) -> None:
        if not (self.path / "server.key").exists():
            from runtime.tls.certificates import self_signed  # slow to import, and often not needed

            key, certificate = self_signed()
            self.write("server.crt", certificate.encode())
            self.write("server.key", key.encode())

    def write_settings(
        self, addresses: tuple[str, ...], port: int, chosen: Mapping[str, str], fixed: Mapping[str, str]
    ) -> Arguments:
        """Write the files that PostgreSQL reads at its start, and return its command-line arguments.

        `chosen` are the settings of --set. `fixed` are the settings that override them.
        """
        remote = not all(ip_address(address).is_loopback for address in addresses)
        defaults = configuration({**DEFAULTS, "shared_buffers": f"{buffer_mib(self.memory_bytes)}MB"})
        defaults += "".join(
            configuration({"include_if_exists": name})
            for name in (f"{VOLUME}/{FULL_PAGES_FILE}", PARAMETERS_FILE, HOLD_FILE)
        )
        # The file on the volume contains what `initdb` has detected, such as the time zone.
        self.write("postgresql.conf", f"include = '{DATA}/postgresql.conf'\n{defaults}".encode())
        self.write("pg_ident.conf", b"")
        if remote or any(name.lower() == "ssl" for name in chosen):
            self.make_certificate()
        copied = {name: self.copy(name, value) if name in FILES else value for name, value in chosen.items()}
        self._rules = "pg_hba.conf", usual_rules(remote=remote, proxy_host=proxy_host())
        if "hba_file" in chosen:
            self._rules = "hba_file", (self.path / "hba_file").read_text(errors="surrogateescape")
        self._write_rules()
        usual = {
            **({"ssl": "on"} if remote else {}),  # else the parameters may turn it on
            "ssl_cert_file": f"{LOCAL}/server.crt",
            "ssl_key_file": f"{LOCAL}/server.key",
            "hba_file": f"{LOCAL}/pg_hba.conf",
            "ident_file": f"{LOCAL}/pg_ident.conf",
        }
        own = {
            **fixed,
            "config_file": f"{LOCAL}/postgresql.conf",
            "unix_socket_directories": f"{LOCAL}/run",
            "listen_addresses": ",".join(addresses),
            "port": str(port),
        }
        # These come last, because the space for the titles of PostgreSQL's processes ends at the first placeholder.
        taken = {name.lower() for name in own}
        private = options(
            {name: it for name, it in copied.items() if name.lower().replace("-", "_") not in taken}
        )
        public = options({**{name: it for name, it in usual.items() if name not in copied}, **own})
        return with_placeholders([*public, *private], private)

    @contextmanager
    def clients_refused(self) -> Iterator[None]:
        """Within this block, a server that loads its configuration admits only its instance."""
        files = (self.path / "pg_hba.conf", self.path / "hba_file")
        rules = {file.name: file.read_bytes() for file in files if file.exists()}
        for name in rules:
            self.write(name, b"local all all trust\n")
        yield
        for name, content in rules.items():
            self.write(name, content)
