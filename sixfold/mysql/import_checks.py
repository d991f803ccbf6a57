"""Checks a MySQL database before an import."""

import re
from collections.abc import Iterable
from dataclasses import replace
from typing import Any, Final

import pymysql

from cluster.imports import ImportSource
from sixfold.display.output import some_of
from sixfold.importing.importer import SourceReport

_SYSTEM_SCHEMAS: Final = ("mysql", "sys", "information_schema", "performance_schema")
_PASSWORD_BYTES_MAX: Final = 32
_GRANT: Final = re.compile(r"GRANT (.+?) ON (?:\*|[`\"](.+)[`\"])\.\* TO ")

_TO_DUMP: Final = ("SELECT", "SHOW VIEW", "TRIGGER", "EVENT")
"""Without one of these, mysqldump may leave objects out, and report no error."""
_TO_FOLLOW: Final = ("LOCK TABLES", "REPLICATION SLAVE")


def rows_of(session: "pymysql.Connection[Any]", query: str, *values: object) -> list[tuple[Any, ...]]:
    with session.cursor() as cursor:
        cursor.execute(query, values or None)
        return list(cursor.fetchall())


def missing_privileges(grants: Iterable[str], database: str) -> list[str]:
    """Return the privileges that an import needs, and that these lines of SHOW GRANTS lack."""
    on_server: set[str] = set()
    on_database: set[str] = set()
    for found in filter(None, map(_GRANT.match, grants)):
        if found[2] is None or _matches(found[2].replace("``", "`"), database):
            (on_database if found[2] else on_server).update(re.split(r", ?", found[1]))
    if "ALL PRIVILEGES" in on_server:
        return []
    if "ALL PRIVILEGES" in on_database:
        on_database |= {*_TO_DUMP, "LOCK TABLES", "EXECUTE"}
    missing = [each for each in (*_TO_DUMP, *_TO_FOLLOW) if each not in on_server | on_database]
    sees_routines = on_server & {"SELECT", "SHOW_ROUTINE", "EXECUTE"} or "EXECUTE" in on_database
    return missing if sees_routines else [*missing, "SHOW_ROUTINE"]


def _matches(pattern: str, database: str) -> bool:
    parts = ({"%": ".*", "_": "."}.get(each) or re.escape(each[-1]) for each in re.findall(r"\\?.", pattern))
    return re.fullmatch("".join(parts), database) is not None


def inspect(session: "pymysql.Connection[Any]", source: ImportSource) -> SourceReport:
    variables = dict(rows_of(session, "SHOW GLOBAL VARIABLES"))
    missing = missing_privileges((line for (line,) in rows_of(session, "SHOW GRANTS")), source.database)
    if source.sslmode == "prefer":  # a replica cannot fall back to a connection without TLS
        ((_, cipher),) = rows_of(session, "SHOW SESSION STATUS LIKE 'Ssl_cipher'")
        source = replace(source, sslmode="require" if cipher else "disable")
    follow_problems = _lacking([each for each in missing if each in _TO_FOLLOW], source)
    if len(source.password.encode()) > _PASSWORD_BYTES_MAX:
        follow_problems.append(f"MySQL replicates only with a password of up to {_PASSWORD_BYTES_MAX} bytes")
    is_mariadb = "mariadb" in variables["version"].lower()
    return SourceReport(
        source,
        "" if is_mariadb else ".".join(variables["version"].split(".")[:2]),
        "MySQL cannot replicate from MariaDB." if is_mariadb else _why_no_replication(variables),
        _lacking([each for each in missing if each not in _TO_FOLLOW], source) + _problems(session, source),
        follow_problems,
        settings={} if variables["lower_case_table_names"] == "0" else {"lower_case_table_names": "1"},
    )


def _lacking(privileges: list[str], source: ImportSource) -> list[str]:
    return [f"{source.user} lacks privileges: grant {', '.join(privileges)}"] if privileges else []


def _why_no_replication(variables: dict[str, str]) -> str:
    needed = {"log_bin": "ON", "binlog_format": "ROW", "gtid_mode": "ON"}
    wrong = [f"{name}={value}" for name, value in needed.items() if variables.get(name) != value]
    return f"To follow the source, set {' and '.join(wrong)} there." if wrong else ""


def _problems(session: "pymysql.Connection[Any]", source: ImportSource) -> list[str]:
    if source.database.lower() in _SYSTEM_SCHEMAS:
        return [f"{source.database} belongs to the server: name the application's database"]
    query = "SELECT table_name FROM information_schema.tables WHERE table_schema = database() AND engine <> 'InnoDB'"
    if others := sorted(name for (name,) in rows_of(session, query)):
        return [
            f"a cluster stores only InnoDB tables: convert {some_of(others)} with ALTER TABLE ... ENGINE=InnoDB"
        ]
    return []
