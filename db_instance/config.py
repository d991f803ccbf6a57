"""The command line of a db instance."""

import argparse
import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from cluster.engine import EngineName
from runtime.deployment import add_deployment_option
from runtime.encryption.master_key import add_encryption_option
from runtime.network.addresses import address_argument, host_and_port
from runtime.password_file import read_password
from runtime.rpc.leader_discovery import control_argument
from runtime.system.cgroups import usable_bytes
from runtime.tls.directory import Tls, add_tls_option
from volume.errors import InvalidRequest
from volume.limits import LOCAL_CACHE_BYTES, LOCAL_CACHE_BYTES_MAX, MIB
from volume.machine_memory import divide_memory
from volume.typed_json import MALFORMED
from volume_client.local.size import default_bytes_in
from volume_client.reading.read_plan import ReadZones


@dataclass(frozen=True, slots=True)
class InstanceConfig:
    """The configuration of an instance, from its command line."""

    id: str
    az: str
    dir: Path
    control: str
    listen: str
    metrics: str
    sql: str
    endpoint: str | None
    """The cluster endpoint, on which the writer also listens. None if it is not on this machine."""
    volume: str
    """The name of the cluster's volume."""
    postgres: Path | None
    settings: Mapping[str, str]
    cache_bytes: int
    password: str
    """The initial password of the engine's user `sixfold`. Empty if only clients on this machine may connect."""
    locale: str = ""
    local_cache_bytes: int = LOCAL_CACHE_BYTES
    engine: EngineName = EngineName.POSTGRES
    mysql: Path | None = None
    key_file: Path | None = None
    tls: Tls | None = None
    encryption: Path | None = None
    keeps_password: bool = False
    deployment: str = ""
    password_file: Path | None = None
    rotated_password_file: Path | None = None
    has_default_local_cache: bool = False
    cache_dir: Path | None = None
    read_zones: ReadZones = ReadZones.AUTO
    fingerprint_bytes: int = 32 * MIB

    @property
    def host(self) -> str:
        return host_and_port(self.listen)[0]

    @property
    def pages_dir(self) -> Path:
        """The directory of the local cache."""
        return self.cache_dir or self.dir

    @property
    def may_bypass_local_cache(self) -> bool:
        return self.has_default_local_cache and self.read_zones is not ReadZones.OWN

    @property
    def bindir(self) -> Path | None:
        """The directory of the engine's programs, if the user has named one."""
        return self.mysql if self.engine is EngineName.MYSQL else self.postgres


def parse_arguments(arguments: list[str] | None = None) -> InstanceConfig:
    parser = _parser()
    found = vars(parser.parse_args(arguments))
    cache_mib = found.pop("cache_mib")
    if cache_mib < 1:
        parser.error("--cache-mib must be above zero")
    local_mib = found.pop("local_cache_mib")
    pages_dir = found["cache_dir"] or found["dir"].resolve()
    local_cache_bytes = default_bytes_in(pages_dir) if local_mib is None else local_mib * MIB
    if not 0 <= local_cache_bytes <= LOCAL_CACHE_BYTES_MAX:
        parser.error(f"--local-cache-mib must be from 0 to {LOCAL_CACHE_BYTES_MAX // MIB}")
    try:
        found["password"] = _password(found["password_file"])
    except argparse.ArgumentTypeError as error:
        parser.error(f"argument --password-file: {error}")
    found |= {
        "local_cache_bytes": local_cache_bytes,
        "has_default_local_cache": local_mib is None,
        "dir": found["dir"].resolve(),
        "settings": dict([*found.pop("settings_from"), *found["settings"]]),
        "cache_bytes": cache_mib * MIB,
        "fingerprint_bytes": divide_memory(usable_bytes()).fingerprint_bytes,
    }
    return InstanceConfig(**found)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m db_instance", description="A Sixfold db instance: PostgreSQL or MySQL on the volume."
    )
    _add_identity_options(parser)
    _add_address_options(parser)
    _add_engine_options(parser)
    _add_cache_options(parser)
    _add_security_options(parser)
    return parser


def _add_identity_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--id", required=True, help="name of this instance in the cluster")
    parser.add_argument("--az", required=True, help="availability zone; its storage nodes are read first")
    parser.add_argument(
        "--dir", required=True, type=Path, help="directory for logs, sockets and temporary files"
    )
    parser.add_argument("--volume", default="main", help="the volume of its cluster (default %(default)s)")


def _add_address_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--control", required=True, type=control_argument, metavar="HOST:PORT", help="the control plane"
    )
    for name, purpose in (
        ("--listen", "gRPC, for the cluster"),
        ("--metrics", "HTTP /metrics"),
        ("--sql", "SQL, for clients"),
    ):
        parser.add_argument(name, required=True, type=address_argument, metavar="HOST:PORT", help=purpose)
    parser.add_argument(
        "--endpoint",
        type=address_argument,
        metavar="HOST:PORT",
        help="the cluster endpoint, where the writer listens too; its port is that of --sql",
    )


def _add_engine_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--engine",
        type=EngineName,
        choices=EngineName,
        default=EngineName.POSTGRES,
        help="(default %(default)s)",
    )
    parser.add_argument(
        "--mysql",
        type=Path,
        metavar="BINDIR",
        help="directory of the MySQL binaries, version 8.0.30 or newer",
    )
    parser.add_argument(
        "--postgres",
        type=Path,
        metavar="BINDIR",
        help="directory of the PostgreSQL binaries, version 15 or newer",
    )
    parser.add_argument(
        "--set",
        dest="settings",
        type=setting_of,
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help="a setting of the engine; may be repeated",
    )
    parser.add_argument(
        "--settings-from",
        type=_settings_in,
        default=[],
        metavar="FILE",
        help="a JSON file whose list `settings` has more of them, such as cluster.json",
    )
    parser.add_argument("--locale", default="", help="collation of a new database: an ICU locale, or C")


def _add_cache_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--cache-mib",
        type=int,
        default=divide_memory(usable_bytes()).page_cache_bytes // MIB,
        help="memory for pages, in addition to the engine's buffers (default %(default)s)",
    )
    parser.add_argument(
        "--local-cache-mib",
        type=int,
        help="disk space for pages that were read or written; 0 turns the cache off (default: by the disk)",
    )
    parser.add_argument(
        "--cache-dir",
        type=lambda text: Path(text).absolute(),
        help="this instance's directory for the local cache and a reader's overlay (default: --dir)",
    )
    parser.add_argument(
        "--read-zones",
        type=ReadZones,
        choices=ReadZones,
        default=ReadZones.AUTO,
        help="the zones whose storage nodes serve reads (default %(default)s)",
    )


def _add_security_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--password-file",
        type=Path,
        metavar="FILE",
        help="file with the first password of the user `sixfold`; clients and instances on other machines need it",
    )
    parser.add_argument(
        "--keep-password",
        dest="keeps_password",
        action="store_true",
        help="a writer gives that password to the user at each start, also in a database that had none or another one",
    )
    parser.add_argument(
        "--rotated-password-file",
        type=Path,
        metavar="FILE",
        help="file, which may be missing, to which a rotation on loopback writes the password",
    )
    parser.add_argument("--key-file", type=Path, metavar="FILE", help="the access key that signs IAM tokens")
    add_tls_option(parser)
    add_deployment_option(parser)
    add_encryption_option(parser)


def _password(file: Path | None) -> str:
    if not file:
        return ""
    try:
        password = read_password(file)
    except OSError as error:
        raise argparse.ArgumentTypeError(f"read {file}: {error.strerror}") from error
    except InvalidRequest as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    if not password:
        raise argparse.ArgumentTypeError(f"{file}: a password is one line of text")
    return password


def _settings_in(file: str) -> list[tuple[str, str]]:
    try:
        return [setting_of(each) for each in json.loads(Path(file).read_bytes())["settings"]]
    except (OSError, *MALFORMED) as error:
        raise argparse.ArgumentTypeError(f"cannot read the settings in {file}: {error}") from None


def setting_of(text: str) -> tuple[str, str]:
    """Parse NAME=VALUE. The value may be in single quotes, as in postgresql.conf."""
    name, equals, value = text.partition("=")
    if not equals or not name.strip():
        raise argparse.ArgumentTypeError(f"{text!r} is not NAME=VALUE")
    quoted = re.fullmatch(r"'((?:[^']|'')*)'|\"\"", value.strip())
    return name.strip(), (quoted[1] or "").replace("''", "'") if quoted else value.strip()
