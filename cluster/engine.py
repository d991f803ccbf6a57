"""What the control plane and the instances tell each other about the database on a volume."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from cluster.regions import NO_REGION_STATE, RegionState
from volume.errors import InvalidRequest
from volume.ids import VolumeId


class EngineName(StrEnum):
    """The engine whose database a volume holds. It never changes, and copies inherit it."""

    POSTGRES = "postgres"
    MYSQL = "mysql"

    @property
    def label(self) -> str:
        """As its makers write it."""
        return "MySQL" if self is EngineName.MYSQL else "PostgreSQL"


def engine_called(name: str) -> EngineName:
    """The engine in a message. Older releases name none, and mean PostgreSQL. Raises InvalidRequest."""
    if name and name not in list(EngineName):
        raise InvalidRequest(f"unknown engine {name!r}; the engines are {' and '.join(EngineName)}")
    return EngineName(name or EngineName.POSTGRES)


@dataclass(frozen=True, slots=True)
class Database:
    volume: VolumeId
    owner: int = 0
    """The cluster's number if it began as a copy of another cluster, whose slots and archive it must not use; else 0."""
    histories_used: int = 0
    """On other volumes the cluster's engine has used history numbers up to this one. Here it needs a higher one."""
    before: tuple[str, ...] = ()
    """Volumes that the cluster used before. Their writers may still answer clients, until one of this volume does."""
    standing: RegionState = NO_REGION_STATE


NO_DATABASE: Final = Database(VolumeId(0))
"""What an instance has before its first orders."""


class Login(NamedTuple):
    """A superuser, and a database that admits the superuser. Users may rename or drop the first ones."""

    user: str = "sixfold"
    database: str = "main"


class LoginRules(NamedTuple):
    """What a gateway must know to log clients in at an engine."""

    is_users_own: bool
    """The user has chosen the rules for logins or the certificate. Only the engine itself can apply them."""
    has_tls: bool
    max_connections: int
    verifier: str = ""
    """Of the role that was asked for. It checks a client's proof, and is no key to log in."""
    tls_versions: str = ""
    """Separated by commas, as in "TLSv1.2,TLSv1.3". A gateway accepts those, and the versions between them."""
    tls_ciphers: str = ""
    """A cipher list of OpenSSL, for TLS 1.2 and older."""
    tls_curve: str = ""
    """Each of these three is empty if the engine has its default, or is of an older release."""


class StaleIndex(NamedTuple):
    """An index that another version of the sorting rules has built. No query uses the index until it is rebuilt."""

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


class SessionDetails(NamedTuple):
    """What only an administrator of MySQL can see of a client's idle session."""

    obstacle: str = ""
    """What keeps it from moving to another connection. Then the other fields are empty."""
    variables: str = ""
    """Its system variables, as a JSON object."""
    user_variable: tuple[str, ...] = ()
    """Their names."""
    statement: tuple[str, ...] = ()
    """The names of the statements of its PREPAREs."""
    transaction: str = ""
    """The open transaction's characteristics, in the words of SET TRANSACTION."""
