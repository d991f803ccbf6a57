"""The container's configuration: its arguments, and the environment variables of the official `postgres` and `mysql` images."""

import argparse
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from cluster.engine import EngineName
from runtime.data_directory import DataDirectory
from runtime.password_file import read_password
from volume.errors import InvalidRequest

INNER_PORT: Final = 6440
"""The deployment's base port, on loopback. The proxy needs 5440 on every address."""

_NAME_BYTES_MAX: Final = 63


class CannotStart(Exception):
    """The container cannot start. The message says what the user can do about it."""


@dataclass(frozen=True, slots=True)
class Account:
    """The user, database and password that the first start creates."""

    user: str
    database: str
    password: str = field(repr=False)

    @property
    def administers_mysql(self) -> bool:
        """Any other user gets only its database, as in the official image."""
        return self.user in ("root", "sixfold")


def engine_of(arguments: Sequence[str], environment: Mapping[str, str], data: Path) -> EngineName:
    """Return the engine of the deployment in `data`; for a new one, the one that the arguments or variables imply."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--engine")
    if named := parser.parse_known_args(arguments)[0].engine:
        return EngineName.MYSQL if "mysql" in named.lower() else EngineName.POSTGRES  # `up` checks the name
    if DataDirectory(data).exists():
        return DataDirectory(data).load().engine
    has_mysql, has_postgres = (
        any(
            re.fullmatch(rf"{prefix}_(ROOT_)?PASSWORD(_FILE)?", name) and value
            for name, value in environment.items()
        )
        for prefix in ("MYSQL", "POSTGRES")
    )
    return EngineName.MYSQL if has_mysql and not has_postgres else EngineName.POSTGRES


def accounts_of(engine: EngineName, environment: Mapping[str, str]) -> list[Account]:
    return _mysql_accounts(environment) if engine is EngineName.MYSQL else [account_of(environment)]


def _mysql_accounts(environment: Mapping[str, str]) -> list[Account]:
    user, database, password, of_root = (
        _value(environment, f"MYSQL_{name}") for name in ("USER", "DATABASE", "PASSWORD", "ROOT_PASSWORD")
    )
    if not password and (user or not of_root):
        raise CannotStart("a new database needs a password: add -e MYSQL_PASSWORD=... to `docker run`")
    if user in ("root", "sixfold_replica"):
        raise CannotStart(f"MYSQL_USER cannot be {user}; MYSQL_ROOT_PASSWORD creates a user root")
    passwords = {user or "sixfold": password, "root": of_root}
    return [Account(name, database or "main", each) for name, each in passwords.items() if each]


def account_of(environment: Mapping[str, str]) -> Account:
    user, database, password = (
        _value(environment, f"POSTGRES_{name}") for name in ("USER", "DB", "PASSWORD")
    )
    if not password:
        raise CannotStart("a new database needs a password: add -e POSTGRES_PASSWORD=... to `docker run`")
    for name in (user, database):
        if not name.isprintable() or len(name.encode()) > _NAME_BYTES_MAX:
            raise CannotStart(f"{name!r}: choose a name of at most {_NAME_BYTES_MAX} bytes, on one line")
    return Account(user or "sixfold", database or user or "main", password)


def _value(environment: Mapping[str, str], name: str) -> str:
    value, file = environment.get(name, ""), environment.get(f"{name}_FILE")
    if not file:
        return value
    if value:
        raise CannotStart(f"set either {name} or {name}_FILE, not both")
    try:
        return read_password(Path(file))
    except OSError as error:
        raise CannotStart(f"{name}_FILE: read {file}: {error.strerror}") from None
    except InvalidRequest as error:
        raise CannotStart(f"{name}_FILE: {error}") from None


def up_command(arguments: Sequence[str], engine: EngineName = EngineName.POSTGRES) -> list[str]:
    """Return the `sixfold up` command. `arguments` are its options, or PostgreSQL's `-c NAME=VALUE`."""
    for word in arguments:
        name = word.removeprefix("--set=").partition("=")[0].strip().lower()
        if name in ("--dir", "--base-port", "hba_file", "hba-file"):
            raise CannotStart(f"the container sets {name} itself: omit it")
    chosen = ["--set" if word == "-c" else word for word in arguments]
    fixed = ["--base-port", str(INNER_PORT), "--engine", engine]
    if version := os.environ.get("SIXFOLD_ENGINE_VERSION"):
        fixed += ["--engine-version", version]
    if engine is EngineName.POSTGRES:
        fixed += ["--set", f"hba_file={Path(__file__).with_name('pg_hba.conf')}"]
    return ["sixfold", "up", "--detach", *fixed, "--readers", "1", *chosen]


def cluster_environment() -> dict[str, str]:
    """Return the environment of the deployment's processes, which need neither the password nor the settings for
    clients."""
    return {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("POSTGRES_", "PG", "MYSQL_"))
    }
