"""Checks a MySQL database before an import."""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

import pymysql

from cluster.engine import EngineName
from cluster.engines.mysql_functions import removed_functions
from cluster.engines.software import OFFERED, version_key
from cluster.errors import CommandFailed
from cluster.imports import ImportSource
from operations.importing.importer import SourceReport
from operations.mysql.connections import rows_of
from operations.mysql.definitions import Definitions, definitions
from operations.mysql.imports import settings as import_settings
from operations.mysql.imports.accounts import matches
from operations.mysql.imports.inventory import foreign_parents, inventory
from operations.mysql.table_reader import SYSTEM_SCHEMAS
from operations.text import some_of

_PASSWORD_BYTES_MAX: Final = 32
_GRANT: Final = re.compile(r"GRANT (.+?) ON (?:\*|[`\"](.+)[`\"])\.\* TO ")

_TO_DUMP: Final = ("SELECT", "SHOW VIEW", "TRIGGER", "EVENT")
"""Without one of these, mysqldump may leave objects out, and report no error."""
_TO_FOLLOW: Final = ("LOCK TABLES", "REPLICATION SLAVE")


def missing_privileges(grants: Iterable[str], database: str) -> list[str]:
    """Return the privileges that an import needs, and that these lines of SHOW GRANTS lack."""
    on_server: set[str] = set()
    on_database: set[str] = set()
    for found in filter(None, map(_GRANT.match, grants)):
        if found[2] is None or matches(found[2].replace("``", "`"), database):
            (on_database if found[2] else on_server).update(re.split(r", ?", found[1]))
    if "ALL PRIVILEGES" in on_server:
        return []
    if "ALL PRIVILEGES" in on_database:
        on_database |= {*_TO_DUMP, "LOCK TABLES", "EXECUTE"}
    missing = [each for each in (*_TO_DUMP, *_TO_FOLLOW) if each not in on_server | on_database]
    sees_routines = on_server & {"SELECT", "SHOW_ROUTINE", "EXECUTE"} or "EXECUTE" in on_database
    return missing if sees_routines else [*missing, "SHOW_ROUTINE"]


def inspect(session: "pymysql.Connection[Any]", source: ImportSource) -> SourceReport:
    if source.database.lower() in SYSTEM_SCHEMAS:
        raise CommandFailed(f"{source.database} belongs to the server: name the application's database")
    variables = dict(rows_of(session, "SHOW GLOBAL VARIABLES"))
    missing = missing_privileges((line for (line,) in rows_of(session, "SHOW GRANTS")), source.database)
    if source.sslmode == "prefer":  # a replica cannot fall back to a connection without TLS
        ((_, cipher),) = rows_of(session, "SHOW SESSION STATUS LIKE 'Ssl_cipher'")
        source = replace(source, sslmode="require" if cipher else "disable")
    follow_problems = _lacking([each for each in missing if each in _TO_FOLLOW], source)
    if len(source.password.encode()) > _PASSWORD_BYTES_MAX:
        follow_problems.append(f"MySQL replicates only with a password of up to {_PASSWORD_BYTES_MAX} bytes")
    if keys := foreign_parents(session):
        follow_problems.append(
            f"the foreign keys {some_of(keys)} refer to another database, so their rows would stop replication:"
            " drop them"
        )
    if "OFF" in (variables.get("log_replica_updates"), variables.get("log_slave_updates")) and _is_replica(
        session
    ):
        follow_problems.append(
            "the source does not log the changes that it replicates: set log_replica_updates=ON"
        )
    if _is_filtered(session, source.database):
        follow_problems.append(
            f"the source does not log {source.database}: change binlog-do-db or binlog-ignore-db"
        )
    is_mariadb = "mariadb" in variables["version"].lower()
    problems = _lacking([each for each in missing if each not in _TO_FOLLOW], source)
    version = "" if is_mariadb else ".".join(variables["version"].split(".")[:2])
    objects = {} if problems else definitions(session, source.database)
    settings, of_settings = import_settings.read(session, variables)
    return SourceReport(
        source,
        version,
        "MySQL cannot replicate from MariaDB." if is_mariadb else _why_no_replication(variables),
        problems,
        follow_problems,
        settings=settings,
        inventory=[]
        if problems
        else [*inventory(session, source.database, objects, variables), *of_settings],
        unfit_versions=dict(_unfit_versions(objects, version)),
    )


def _first_answer(session: "pymysql.Connection[Any]", *spellings: str) -> list[tuple[Any, ...]]:
    """Return no rows if the user lacks REPLICATION CLIENT."""
    for statement in spellings:
        with suppress(pymysql.ProgrammingError, pymysql.OperationalError):
            return rows_of(session, statement)
    return []


def _is_replica(session: "pymysql.Connection[Any]") -> bool:
    return bool(_first_answer(session, "SHOW REPLICA STATUS", "SHOW SLAVE STATUS"))


def _is_filtered(session: "pymysql.Connection[Any]", database: str) -> bool:
    rows = _first_answer(session, "SHOW BINARY LOG STATUS", "SHOW MASTER STATUS")
    return any(
        f",{database}," not in f",{only}," if only else f",{database}," in f",{ignored},"
        for _, _, only, ignored, *_ in rows
    )


def _unfit_versions(objects: Definitions, version: str) -> Iterator[tuple[str, str]]:
    for series in OFFERED[EngineName.MYSQL]:
        calls = [
            f"{function} in the {kind} {name}"
            for (kind, name), lines in sorted(objects.items())
            for function in removed_functions("\n".join(lines), version_key(version), version_key(series))
        ]
        if calls:
            yield series, f"MySQL {series} lacks functions that are in use ({some_of(calls)})"


def _lacking(privileges: list[str], source: ImportSource) -> list[str]:
    return [f"{source.user} lacks privileges: grant {', '.join(privileges)}"] if privileges else []


def _why_no_replication(variables: dict[str, str]) -> str:
    needed = {"log_bin": "ON", "binlog_format": "ROW", "gtid_mode": "ON"}
    wrong = [f"{name}={value}" for name, value in needed.items() if variables.get(name) != value]
    return f"To follow the source, set {' and '.join(wrong)} there." if wrong else ""
