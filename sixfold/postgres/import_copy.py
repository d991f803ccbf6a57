"""The first copy of a PostgreSQL import: roles, the database, and pg_dump's schema and rows."""

import os
import re
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

import psycopg
from psycopg.sql import SQL, Identifier, Literal

from sixfold.client_programs import print_notice
from sixfold.display.output import some_of
from sixfold.errors import CommandFailed
from sixfold.importing.pipelines import Program, run, run_pipelines
from sixfold.postgres.import_checks import SourceTable
from volume.limits import MIB

Session = psycopg.Connection[Any]

_JOBS: Final = min(4, os.cpu_count() or 1)
_LARGE_BYTES: Final = 16 * MIB
_LARGE_TABLES_MAX: Final = 200

_LIKE_PG_DUMP: Final = """SET search_path = ''; SET DateStyle = ISO; SET IntervalStyle = postgres; SET extra_float_digits = 3;
SET row_security = off; SET xmloption = content; SET synchronize_seqscans = off;
DO $$ BEGIN PERFORM set_config(name, '0', false) FROM pg_settings WHERE name ~ '^(statement|transaction)_timeout$';
  PERFORM set_config('client_encoding', CASE getdatabaseencoding() WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END, false);
END $$"""
"""The settings with which both servers format and parse values alike."""

_ROLES: Final = """
SELECT rolname, rolcanlogin, concat_ws(' ', format('CREATE ROLE %I CONNECTION LIMIT %s', rolname, rolconnlimit),
         CASE WHEN rolsuper THEN 'SUPERUSER' END, CASE WHEN NOT rolinherit THEN 'NOINHERIT' END,
         CASE WHEN rolcreaterole THEN 'CREATEROLE' END, CASE WHEN rolcreatedb THEN 'CREATEDB' END,
         CASE WHEN rolcanlogin THEN 'LOGIN' END, CASE WHEN rolbypassrls THEN 'BYPASSRLS' END)
  FROM pg_roles WHERE NOT starts_with(rolname, 'pg_') ORDER BY 1
"""

_MEMBERSHIPS: Final = """
SELECT format('GRANT %s TO %s', roleid::regrole, member::regrole)
       || CASE WHEN admin_option THEN ' WITH ADMIN OPTION' ELSE '' END, to_jsonb(pg_auth_members)
  FROM pg_auth_members WHERE NOT starts_with(member::regrole::text, 'pg_')
"""

_DATABASE: Final = """
SELECT pg_encoding_to_char(encoding), pg_get_userbyid(datdba), to_jsonb(pg_database)
  FROM pg_database WHERE datname = current_database()
"""

_SETTINGS: Final = """
SELECT rolname, setdatabase <> 0, unnest(setconfig) FROM pg_db_role_setting LEFT JOIN pg_roles ON pg_roles.oid = setrole
 WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
"""


def check_extensions(source: Session, target: Session) -> None:
    available = {name for (name,) in target.execute("SELECT name FROM pg_available_extensions")}
    if missing := sorted(
        {name for (name,) in source.execute("SELECT extname FROM pg_extension")} - available
    ):
        raise CommandFailed(
            f"the source uses extensions that the new cluster lacks: {some_of(missing)}. Add them to it with"
            " `sixfold extensions add EXTENSION --cluster NAME`, use binaries that have them (`sixfold up --postgres"
            " BINDIR`), or drop them at the source"
        )


def copy_roles(source: Session, target: Session) -> None:
    """Create the source's roles, because owners, privileges and policies name them. Their passwords are unreadable."""
    present = {name for (name,) in target.execute("SELECT rolname FROM pg_roles")}
    missing = [row for row in source.execute(_ROLES) if row[0] not in present]
    for _, _, statement in missing:
        target.execute(statement)
    for statement, options in source.execute(_MEMBERSHIPS).fetchall():
        with suppress(psycopg.errors.UndefinedObject):  # a predefined role of another version
            if "set_option" in options and target.info.server_version >= 16_00_00:
                joint = "," if options["admin_option"] else " WITH"
                statement += f"{joint} INHERIT {options['inherit_option']}, SET {options['set_option']}"
            target.execute(statement)
    if logins := [name for name, can_login, _ in missing if can_login]:
        print_notice(f"these roles have no password yet; set one with ALTER ROLE: {some_of(logins)}")


def create_database(source: Session, target: Session, name: str) -> None:
    """Replace the target's database with an empty one that has the source's encoding, collation and owner."""
    ((encoding, owner, row),) = source.execute(_DATABASE).fetchall()
    target.execute(SQL("DROP DATABASE IF EXISTS {} WITH (FORCE)").format(Identifier(name)))
    create = SQL("CREATE DATABASE {} TEMPLATE template0 OWNER {} ENCODING {} ")
    create_with = create.format(Identifier(name), Identifier(owner), encoding)
    provider, locale = row.get("datlocprovider", "c"), row.get("datlocale") or row.get("daticulocale")
    of_provider = {"i": "icu ICU_LOCALE {}", "b": "builtin BUILTIN_LOCALE {}"}.get(provider, "libc")
    same = SQL(f"LOCALE_PROVIDER {of_provider} ").format(locale)
    try:
        target.execute(
            create_with + same + SQL("LC_COLLATE {} LC_CTYPE {}").format(row["datcollate"], row["datctype"])
        )
    except psycopg.errors.WrongObjectType:  # the C library lacks the locale
        if provider == "c":
            locale = re.split(r"[.@]", row["datcollate"])[0].replace("_", "-")
            same = SQL("LOCALE_PROVIDER icu ICU_LOCALE {} ").format(locale)
            print_notice(
                f"the locale {row['datcollate']} is not installed, so the copy sorts text with ICU's {locale}"
            )
        target.execute(create_with + same + SQL("LOCALE {}").format("C.UTF-8" if encoding == "UTF8" else "C"))


def copy_settings(source: Session, target: Session, database: str) -> None:
    """Copy the defaults of ALTER DATABASE and ALTER ROLE, such as search_path, except those that could lock users out."""
    for role, of_database, setting in source.execute(_SETTINGS).fetchall():
        name, _, value = setting.partition("=")
        if role == target.info.user or name.endswith(("default_transaction_read_only", "_preload_libraries")):
            continue
        scope = (
            "ROLE {0} IN DATABASE {1}"
            if role and of_database
            else "DATABASE {1}"
            if of_database
            else "ROLE {0}"
        )
        alter = SQL(f"ALTER {scope} SET {{2}} FROM CURRENT").format(
            Identifier(role) if role else SQL("ALL"), Identifier(database), Identifier(name)
        )
        try:
            with target.transaction():  # FROM CURRENT needs no rules for quoting lists
                target.execute(
                    SQL("SELECT pg_catalog.set_config({}, {}, true); ").format(Literal(name), value) + alter
                )
        except (psycopg.ProgrammingError, psycopg.DataError, psycopg.errors.CantChangeRuntimeParam):
            print_notice(f"the default of {name} for {role or database} is not copied; set it with ALTER")


class CopyPrograms(NamedTuple):
    """The client programs of one copy: two at the source, and two at the target."""

    dump: Program
    source_psql: Program
    restore: Program
    psql: Program


def copy_contents(programs: CopyPrograms, snapshot: str, tables: Sequence[SourceTable]) -> None:
    """Copy the tables, then their rows, and then build the indexes."""
    dump = programs.dump.with_args(f"--snapshot={snapshot}")
    large = sorted(
        (each for each in tables if each.size_bytes >= _LARGE_BYTES and each.columns),
        key=lambda it: -it.size_bytes,
    )
    large = large[:_LARGE_TABLES_MAX]
    others = dump.with_args("--section=data", *(f"--exclude-table-data={each.name}" for each in large))
    pipelines = [(others, programs.psql.with_args("--file=-"))]
    pipelines += [_frozen_copy(programs, snapshot, each) for each in large]
    with tempfile.NamedTemporaryFile() as schema:
        sections = ("--section=pre-data", "--section=post-data", "--no-publications", "--no-subscriptions")
        run(dump.with_args("--format=custom", *sections, f"--file={schema.name}"))
        restore = programs.restore.with_args("--exit-on-error", "--no-tablespaces", schema.name)
        run(restore.with_args("--section=pre-data"))
        run_pipelines(pipelines, _JOBS)
        run(restore.with_args("--section=post-data", f"--jobs={_JOBS}"))


def _frozen_copy(programs: CopyPrograms, snapshot: str, table: SourceTable) -> tuple[Program, Program]:
    """Return a pipeline for one table. Without FREEZE, the first scan would write every page to storage again."""
    read = (
        "BEGIN ISOLATION LEVEL REPEATABLE READ",
        f"SET TRANSACTION SNAPSHOT '{snapshot}'",
        _LIKE_PG_DUMP,
        f"COPY {table.name} ({table.columns}) TO STDOUT",
    )
    write = (
        _LIKE_PG_DUMP,
        "BEGIN",
        f"TRUNCATE ONLY {table.name}",
        f"COPY {table.name} ({table.columns}) FROM STDIN (FREEZE)",
        "COMMIT",
    )
    return (
        programs.source_psql.with_args(*(f"--command={each}" for each in read)),
        programs.psql.with_args(*(f"--command={each}" for each in write)),
    )
