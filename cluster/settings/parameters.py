"""A cluster's parameters: what operators choose for its engine. The control plane stores them, and every instance
applies them."""

import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from cluster.engine import EngineName, Login
from cluster.security.passwords import is_one_line, verifier_of
from cluster.settings import mysql_settings, postgres_settings
from cluster.settings.aurora_parameters import is_left_out
from cluster.settings.formulas import InstanceSize, evaluate, is_formula
from volume.errors import InvalidRequest

SETTINGS_MAX: Final = 200
VALUE_LENGTH_MAX: Final = 4096
LOG_END: Final = "sixfold.log_end"
"""The parameter that carries `MakeClusterRequest.log_end` to a temporary clone's instance. No user can set it."""
_SETTING: Final = re.compile(r"[a-z_][a-z0-9_]{0,62}(\.[a-z_][a-z0-9_]{0,62})?")
_NAME: Final = re.compile(r"[A-Za-z][A-Za-z0-9_]*")
_RESERVED_USERS: Final = re.compile(rf"{Login().user}(_replica)?|(pg|rds)_.*|rdsadmin|public|none|all")
_RESERVED_DATABASES: Final = re.compile(r"template[01]|mysql|sys|(information|performance)_schema")
_OWN_SETTINGS: Final = re.compile(
    r"include(_dir|_if_exists)?|sixfold\..*|rds\.extensions|ssl|primary_slot_name|unix_socket_\w+|archive_\w+"
    r"|recovery_(end_command|min_apply_delay)|synchronous_standby_names|synchronized_standby_slots|dynamic_library_path"
)


@dataclass(frozen=True, slots=True)
class Admin:
    """An account like Aurora's master user. It needs its password on loopback, too."""

    user: str
    database: str
    """The database to create for the account; empty for none."""
    verifier: str = field(repr=False)
    """The password's verifier (passwords.py). The writer sets the password only when this changes, so one that was
    set with SQL stays until then."""
    keeps_password: bool = False
    """True if the cluster has been a secondary region since it got `verifier`, so its data may have a newer password."""

    @property
    def mark(self) -> str:
        """A fingerprint that the engine stores with its accounts, to record which parameters they were created from."""
        return f"{_digest(f'{self.user} {self.database}')} {_digest(self.verifier)}"

    def is_applied(self, mark: str) -> bool:
        """Return True if an engine with this mark needs no change of the account."""
        return mark.startswith(self.mark) or (self.keeps_password and self.was_created(mark))

    def was_created(self, mark: str) -> bool:
        """Return True if an engine with this mark has the account and the database, perhaps with another password."""
        return mark.split()[:1] == self.mark.split()[:1]


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:16]


@dataclass(frozen=True, slots=True)
class ClusterParameters:
    """One version of a cluster's engine settings, admin account and IAM authentication."""

    version: int = 0
    """Increases with each change."""
    settings: tuple[tuple[str, str], ...] = ()
    """The result of `validate_settings`."""
    admin: Admin | None = None
    tokens: bool = False
    """True if members of the role rds_iam log in with IAM tokens."""


NO_PARAMETERS: Final = ClusterParameters()


class Sibling(NamedTuple):
    """An instance of the same cluster."""

    name: str
    host: str
    """A name or an address that clients can connect to."""


class ListedSetting(NamedTuple):
    """One of an engine's settings, and its default. None means that the engine does not tell."""

    name: str
    value: str | None = None
    is_set_by_sixfold: bool = False
    description: str | None = None
    data_type: str | None = None
    allowed: str | None = None
    needs_restart: bool | None = None


def validate_settings(engine: EngineName, settings: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    """Validate settings, and return them sorted, with canonical names. Only the engine can check the values. Raises
    InvalidRequest."""
    if len(settings) > SETTINGS_MAX:
        raise InvalidRequest(f"a cluster has at most {SETTINGS_MAX} settings")
    found = {canonical_name(engine, name): value for name, value in settings.items()}
    for name, value in found.items():
        if reason := why_refused(engine, name, value):
            raise InvalidRequest(f"the setting {name[:80]!r} cannot be changed: {reason}")
        if is_formula(value) and not is_left_out(engine, name, value):
            evaluate(value, InstanceSize())
    return tuple(sorted(found.items()))


def canonical_name(engine: EngineName, name: str) -> str:
    return mysql_settings.normal(name) if engine is EngineName.MYSQL else name.strip().lower()


def why_refused(engine: EngineName, name: str, value: str) -> str | None:
    """Return why a user may not choose this parameter; None if it is allowed. `name` must be canonical."""
    if not _SETTING.fullmatch(name):
        return "a name has only letters, digits and underscores, and at most one dot"
    if len(value) > VALUE_LENGTH_MAX or not value.isprintable():
        return f"a value is one line of at most {VALUE_LENGTH_MAX} characters"
    if name == LOG_END:
        return "only temporary clones have it"
    if is_left_out(engine, name, value):
        return None
    if name in postgres_settings.FILES | mysql_settings.FILES:
        return "only `sixfold up --set` can name a file"
    if engine is EngineName.MYSQL:
        return mysql_settings.refused(name, value)
    if _OWN_SETTINGS.fullmatch(name) and name != postgres_settings.REQUIRE_PASSWORDS:
        return "readers, regions and clones rely on Sixfold's own value"
    return postgres_settings.refused(name)


def new_admin(engine: EngineName, user: str, database: str, password: str, salt: bytes) -> Admin:
    """Validate and build an admin account. `salt` is passwords.SALT_BYTES random bytes. Raises InvalidRequest."""
    is_mysql = engine is EngineName.MYSQL
    _check_name("user", user, 32 if is_mysql else 63)
    if _RESERVED_USERS.fullmatch(user.lower()):
        raise InvalidRequest(f"the user name {user!r} is reserved: choose another one")
    if database:
        _check_name("database", database, 63)
    if _RESERVED_DATABASES.fullmatch(database.lower()):
        raise InvalidRequest(f"the database name {database!r} is reserved: choose another one")
    if not (8 <= len(password) <= 128 and is_one_line(password)):
        raise InvalidRequest("a password must have 8 to 128 printable characters")
    return Admin(user, database, verifier_of(engine, password, salt))


def _check_name(what: str, name: str, length_max: int) -> None:
    if len(name) > length_max or not _NAME.fullmatch(name):
        raise InvalidRequest(
            f"the name of a {what} must begin with a letter, and have at most {length_max} letters,"
            " digits and underscores"
        )
