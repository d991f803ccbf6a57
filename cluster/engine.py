"""What the control plane and the instances tell each other about the database on a volume."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from cluster.regions import NO_REGION_STATE, RegionState
from volume.errors import InvalidRequest
from volume.ids import VolumeId


class EngineName(StrEnum):
    """The engine whose database a volume holds. A volume's engine never changes, and copies inherit it."""

    POSTGRES = "postgres"
    MYSQL = "mysql"

    @property
    def label(self) -> str:
        """The product's name, for messages."""
        return "MySQL" if self is EngineName.MYSQL else "PostgreSQL"


def parse_engine_name(name: str) -> EngineName:
    """Parse the engine in a message. An empty name means PostgreSQL. Raises InvalidRequest."""
    if name and name not in list(EngineName):
        raise InvalidRequest(f"unknown engine {name!r}; the engines are {' and '.join(EngineName)}")
    return EngineName(name or EngineName.POSTGRES)


@dataclass(frozen=True, slots=True)
class Database:
    """A cluster's current volume, and what its engine must know about the database's origin and region."""

    volume: VolumeId
    owner: int = 0
    """The cluster's number if it began as a copy of another, whose slots and WAL archive it must not use; otherwise 0."""
    histories_used: int = 0
    """The highest history number that the cluster's engine has used on other volumes. On this one it needs a higher one."""
    before: tuple[str, ...] = ()
    """The cluster's previous volumes. Their writers may still answer clients, until a writer of this volume does."""
    region_state: RegionState = NO_REGION_STATE


NO_DATABASE: Final = Database(VolumeId(0))
"""The database of an instance before its first assignment."""


class Login(NamedTuple):
    """A superuser, and a database that admits the superuser. Users may rename or drop the initial ones."""

    user: str = "sixfold"
    database: str = "main"


class LoginRules(NamedTuple):
    """What a gateway must know to authenticate clients for an engine."""

    is_users_own: bool
    """True if the user has supplied the authentication rules or the certificate. Only the engine itself can apply them."""
    has_tls: bool
    max_connections: int
    verifier: str = ""
    """The verifier of the requested role. It can check a client's proof, but is not enough to log in. For MySQL: those
    of mysql_native_password, separated by spaces."""
    tls_versions: str = ""
    """Comma-separated, as in "TLSv1.2,TLSv1.3". A gateway accepts those versions, and the ones between them."""
    tls_ciphers: str = ""
    """A cipher list of OpenSSL, for TLS 1.2 and older."""
    tls_curve: str = ""
    """Each of these three is empty if the engine has its default."""
    has_native_passwords: bool = False
    """MySQL only: the server has the plugin mysql_native_password."""


class StaleIndex(NamedTuple):
    """An index that was built with another collation version. No query uses it until it is rebuilt."""

    database: str
    schema: str
    name: str


class EngineUpgrade(NamedTuple):
    """An upgrade of a volume's data, which newer binaries perform when they start."""

    from_version: str
    to_version: str
    snapshot: str = ""
    """The snapshot that keeps the data as it was before; empty if there is none."""
    needs_snapshot: bool = False


class UpgradeCheck(NamedTuple):
    """What a writer has found out about an upgrade, before anything stops."""

    obstacles: tuple[str, ...] = ()
    """Each one says what prevents the upgrade, and what to do."""
    changes_collation: bool = False
    warnings: tuple[str, ...] = ()
    """Each one says what will behave differently after the upgrade, and what to do."""


class SessionDetails(NamedTuple):
    """The state of a client's idle session that only an administrator of the engine can see."""

    obstacle: str = ""
    """What keeps the session from moving to another connection. If this is set, the other fields are empty."""
    variables: str = ""
    """The session's system variables, as a JSON object."""
    user_variable: tuple[str, ...] = ()
    """The names of its user variables."""
    statement: tuple[str, ...] = ()
    """The names of the statements that it has prepared with PREPARE."""
    transaction: str = ""
    """The open transaction's characteristics, in the syntax of SET TRANSACTION."""
