"""The PostgreSQL implementation of `EngineImport` (sixfold/importing/importer.py): logical replication.

The first copy reads the snapshot of a temporary slot, so an interrupted command leaves no slot at the source. Only
then does the import get a permanent slot at the same position, and a subscription.
"""

import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import Final

import psycopg
from psycopg.conninfo import make_conninfo
from psycopg.sql import SQL, Identifier

from cluster.engine import Login
from cluster.imports import AUTHORITY_FILE, PASSFILE, Import, ImportSource
from db_instance.engines.programs import POSTGRES
from runtime.addresses import host_and_port
from sixfold.client_programs import client_program
from sixfold.comparison.compare import compare
from sixfold.errors import CommandFailed
from sixfold.history.engine import Server
from sixfold.importing.importer import LoginRefused, SourceReport
from sixfold.importing.pipelines import Program, authority_file, run_pipelines
from sixfold.postgres import import_checks, import_copy
from sixfold.postgres.import_checks import IS_USERS, tables_of
from sixfold.postgres.import_copy import CopyPrograms, Session
from sixfold.postgres.table_reader import PostgresReader

ERRORS: Final = psycopg.Error
WHILE_FOLLOWING: Final[Mapping[str, str]] = {}

_APPLICATION: Final = "sixfold import"
_SESSION: Final = """SET search_path = pg_catalog; SET default_transaction_read_only = off; SET synchronous_commit = local;
SELECT set_config(name, '0', false) FROM pg_settings
 WHERE name ~ '^(statement|transaction|idle_session|idle_in_transaction_session)_timeout$'"""
_PSQL: Final = ("--no-psqlrc", "--quiet", "--set=ON_ERROR_STOP=1")
_LOADING: Final = "-c session_replication_role=replica -c maintenance_work_mem=256MB"
"""With these settings, no trigger fires for the copied rows."""
_LOCK_S_MAX: Final = 30
_TRANSACTION_S_MAX: Final = 300
_SLOT_S_MAX: Final = 30.0
_POLL_S: Final = 0.02
_SEQUENCES_PER_QUERY: Final = 200

_FLUSH: Final = "SELECT pg_logical_emit_message(true, 'sixfold', '')"
"""The commit of this message flushes all earlier commits. It returns an LSN after them."""

_OPEN_WRITES: Final = f"""
SELECT FROM pg_locks JOIN pg_class ON pg_class.oid = relation JOIN pg_database ON pg_database.oid = database
 WHERE datname = current_database() AND mode = 'RowExclusiveLock' AND relkind = 'r' AND {IS_USERS}
"""

_SEQUENCES: Final = f"SELECT oid::regclass::text FROM pg_class WHERE relkind = 'S' AND {IS_USERS} ORDER BY 1"
_LARGE_OBJECTS: Final = (
    "SELECT count(*), sum(hashtextextended(oid || md5(lo_get(oid)), 0)) FROM pg_largeobject_metadata"
)

_OBJECTS: Final = f"""
SELECT type || ' ' || identity FROM (
  SELECT tableoid, oid FROM pg_class WHERE relkind IN ('r', 'p', 'i', 'S', 'v', 'm') AND {IS_USERS}
     AND relnamespace <> 'pg_toast'::regnamespace AND oid NOT IN (SELECT indexrelid FROM pg_index WHERE NOT indisvalid)
  UNION ALL SELECT tableoid, oid FROM pg_constraint WHERE contype IN ('c', 'f') AND conparentid = 0
  UNION ALL SELECT tableoid, oid FROM pg_trigger WHERE NOT tgisinternal
  UNION ALL SELECT tableoid, oid FROM pg_policy
  UNION ALL SELECT tableoid, oid FROM pg_proc) AS found(class, id), pg_identify_object(class, id, 0)
 WHERE id >= 16384 AND identity !~ '(^| )(pg_temp|pg_catalog|information_schema)'
   AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = class AND objid = id AND deptype = 'e')
"""
"""Names the objects that a migration at the source may have added. Replication does not carry them."""


def _session(conninfo: str, **more: str) -> Session:
    session = psycopg.connect(make_conninfo(conninfo, **more), autocommit=True, client_encoding="UTF8")
    session.execute(_SESSION)
    return session


def _conninfo_of(target: Server, database: str) -> str:
    host, port = host_and_port(target.address)
    return make_conninfo(
        host=host,
        hostaddr="",
        port=port,
        user=target.login.user,
        dbname=database,
        application_name=_APPLICATION,
    )


def _source_conninfo(source: ImportSource, authority: str) -> str:
    return make_conninfo(
        host=source.host,
        hostaddr="",  # overrides PGHOSTADDR
        port=source.port,
        user=source.user,
        dbname=source.database,
        sslmode=source.sslmode,
        sslrootcert=authority or None,
        connect_timeout=10,
    )


def _create_temporary_slot(session: Session, name: str) -> str:
    """Return the slot's snapshot. The source first waits for all transactions that have written."""
    session.execute(f"SET lock_timeout = '{_TRANSACTION_S_MAX}s'")
    try:
        created = session.execute(
            f"CREATE_REPLICATION_SLOT {name} TEMPORARY LOGICAL pgoutput EXPORT_SNAPSHOT"
        )
    except psycopg.errors.LockNotAvailable:
        raise CommandFailed("a long transaction at the source keeps the copy from starting") from None
    return str(created.fetchall()[0][2])


class PostgresImporter:
    """The `Importer` of PostgreSQL."""

    def __init__(self, source: ImportSource) -> None:
        self._source = source
        self._stack = ExitStack()
        self._conninfo = _source_conninfo(source, self._stack.enter_context(authority_file(source.authority)))
        try:
            self._session = self._stack.enter_context(self._connect())
        except psycopg.OperationalError as error:
            self._stack.close()
            kind = LoginRefused if "password" in str(error) else CommandFailed
            raise kind(f"cannot connect to the source: {error}") from None
        self._session.execute(f"SET lock_timeout = '{_LOCK_S_MAX}s'")
        self._target_session: Session | None = None

    def _connect(self, **more: str) -> Session:
        return _session(self._conninfo, password=self._source.password, application_name=_APPLICATION, **more)

    def _in_target(self, target: Server) -> Session:
        """Return the one session with the target. If the writer restarts, the command fails instead of mixing states."""
        if self._target_session is None:
            self._target_session = self._stack.enter_context(
                _session(_conninfo_of(target, self._source.database))
            )
        return self._target_session

    def _programs(self, target: Server) -> CopyPrograms:
        def program(name: str, conninfo: str, **variables: str) -> Program:
            args = [client_program(POSTGRES, name, target.bindir), "--no-password", f"--dbname={conninfo}"]
            return Program([*args, *(_PSQL if name == "psql" else ())], variables)

        at_target, password = _conninfo_of(target, self._source.database), self._source.password
        return CopyPrograms(
            program("pg_dump", self._conninfo, PGPASSWORD=password),
            program("psql", self._conninfo, PGPASSWORD=password),
            program("pg_restore", at_target, PGOPTIONS=_LOADING),
            program("psql", at_target, PGOPTIONS=_LOADING),
        )

    def inspect(self) -> SourceReport:
        return import_checks.inspect(self._session, self._source)

    def lock(self, id: str) -> bool:
        return self._session.execute("SELECT pg_try_advisory_lock(hashtext(%s))", [id]).fetchone() == (True,)

    def copy(self, job: Import, target: Server) -> str:
        release_target(job, target)
        self._create_database(target)
        tables = tables_of(self._session)
        if job.follows:
            self.release_source(job)
            published = ", ".join(f"ONLY {each.name}" for each in tables if each.has_key)
            self._session.execute(f"CREATE PUBLICATION {job.id} {published and f'FOR TABLE {published}'}")
        with self._snapshot(job) as snapshot:
            import_copy.copy_contents(self._programs(target), snapshot, tables)
            import_copy.copy_settings(self._session, self._in_target(target), self._source.database)
            self._in_target(target).execute("ANALYZE")
            if job.follows:
                self._subscribe(job, target)
        return ""

    def _create_database(self, target: Server) -> None:
        with _session(_conninfo_of(target, "template1")) as session:
            import_copy.check_extensions(self._session, session)
            import_copy.copy_roles(self._session, session)
            import_copy.create_database(self._session, session, self._source.database)
            if self._source.database != Login().database:  # commands then connect to the imported database
                session.execute(f"DROP DATABASE IF EXISTS {Login().database} WITH (FORCE)")

    @contextmanager
    def _snapshot(self, job: Import) -> Iterator[str]:
        """Yield the name of a snapshot. If the import follows, its temporary slot starts exactly there."""
        with self._connect(**({"replication": "database"} if job.follows else {})) as holder:
            if job.follows:
                yield _create_temporary_slot(holder, f"{job.id}_copy")
            else:
                holder.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
                yield holder.execute("SELECT pg_export_snapshot()").fetchall()[0][0]

    def _subscribe(self, job: Import, target: Server) -> None:
        authority = AUTHORITY_FILE if job.source.authority else ""
        conninfo = make_conninfo(_source_conninfo(job.source, authority), passfile=PASSFILE)
        create = SQL(
            "CREATE SUBSCRIPTION {0} CONNECTION {1} PUBLICATION {0}"
            " WITH (create_slot = false, copy_data = false, streaming = off)"
        )
        self._session.execute(
            "SELECT pg_copy_logical_replication_slot(%s, %s, false)", [f"{job.id}_copy", job.id]
        )
        self._in_target(target).execute(create.format(Identifier(job.id), conninfo))

    def position(self) -> str:
        return str(self._session.execute(_FLUSH).fetchall()[0][0])

    def has_applied(self, job: Import, target: Server, position: str) -> bool:
        # latest_end_lsn comes from a keepalive, which the worker reads after applying everything before it.
        query = "SELECT FROM pg_stat_subscription WHERE subname = %s AND latest_end_lsn >= %s::pg_lsn"
        return self._in_target(target).execute(query, [job.id, position]).rowcount > 0

    def change_marker(self, job: Import, target: Server) -> object:
        last_commit = self._in_target(target).execute(
            "SELECT remote_lsn FROM pg_replication_origin_status JOIN pg_subscription"
            " ON external_id = 'pg_' || pg_subscription.oid WHERE subname = %s",
            [job.id],
        )
        versions = "SELECT count(*), sum(hashtext(ctid::text || xmin::text)) FROM ONLY "
        return (
            last_commit.fetchall(),
            [self._session.execute(versions + name).fetchall() for name in self._unpublished(job, target)],
            self._sequences(),
            self._session.execute(_LARGE_OBJECTS).fetchall(),
        )

    def _unpublished(self, job: Import, target: Server) -> list[str]:
        """Return the tables that both sides have, and that the subscription does not replicate."""
        session = self._in_target(target)
        replicated = session.execute(
            "SELECT srrelid::regclass::text FROM pg_subscription_rel JOIN pg_subscription ON oid = srsubid"
            " WHERE subname = %s",
            [job.id],
        ).fetchall()
        common = {each.name for each in tables_of(self._session)} & {each.name for each in tables_of(session)}
        return sorted(common - {name for (name,) in replicated})

    def _sequences(self) -> list[tuple[str, int, bool]]:
        names, found = self._session.execute(_SEQUENCES).fetchall(), []
        for start in range(0, len(names), _SEQUENCES_PER_QUERY):
            batch = names[start : start + _SEQUENCES_PER_QUERY]
            reads = (
                SQL("SELECT {}, last_value, is_called FROM {}").format(name, SQL(name)) for (name,) in batch
            )
            found += self._session.execute(SQL(" UNION ALL ").join(reads)).fetchall()
        return sorted(found)

    def has_open_writes(self) -> bool:
        return self._session.execute(_OPEN_WRITES).rowcount > 0

    def copy_unreplicated(self, job: Import, target: Server) -> None:
        session, names = self._in_target(target), self._unpublished(job, target)
        args = [f"--table={name}" for name in names]
        session.execute("SET session_replication_role = replica")
        for name in names:
            session.execute(f"DELETE FROM ONLY {name}")
        if session.execute(_LARGE_OBJECTS).fetchall() != self._session.execute(_LARGE_OBJECTS).fetchall():
            session.execute("SELECT count(lo_unlink(oid)) FROM pg_largeobject_metadata")
            args = [*(args or ["--exclude-table=*.*"]), "--blobs"]
        if args:
            programs = self._programs(target)
            run_pipelines(
                [(programs.dump.with_args("--data-only", *args), programs.psql.with_args("--file=-"))]
            )
        with session.transaction():
            session.cursor().executemany("SELECT setval(to_regclass(%s), %s, %s)", self._sequences())
            session.execute(_FLUSH)  # the subscription commits asynchronously

    def differences(self, target: Server) -> list[str]:
        ours = set(self._in_target(target).execute(_OBJECTS))
        if missing := sorted(set(self._session.execute(_OBJECTS)) - ours):
            return [f"only the source has the {name}" for (name,) in missing]
        with self._connect() as old, _session(_conninfo_of(target, self._source.database)) as new:
            return [
                f"{each.name}: {each.summary}" for each in compare(PostgresReader(old), PostgresReader(new))
            ]

    def finish(self, target: Server) -> None:
        """Do nothing: the target has been ready since the sequences were set."""

    def release_source(self, job: Import) -> None:
        # The WAL sender of a dropped subscription exits a moment later.
        deadline_s = time.monotonic() + _SLOT_S_MAX
        slots = "FROM pg_replication_slots WHERE starts_with(slot_name, %s)"
        while self._session.execute(f"SELECT {slots} AND active", [job.id]).rowcount:
            if time.monotonic() > deadline_s:
                raise CommandFailed(f"the source's replication slot {job.id} is still in use")
            time.sleep(_POLL_S)
        self._session.execute(f"SELECT pg_drop_replication_slot(slot_name) {slots}", [job.id])
        self._session.execute(f"DROP PUBLICATION IF EXISTS {job.id}")

    def close(self) -> None:
        self._stack.close()


def open_source(source: ImportSource) -> PostgresImporter:
    return PostgresImporter(source)


def release_target(job: Import, target: Server) -> None:
    with _session(_conninfo_of(target, "template1")) as session:
        query = "SELECT datname FROM pg_subscription JOIN pg_database ON pg_database.oid = subdbid WHERE subname = %s"
        databases = session.execute(query, [job.id]).fetchall()
    for (database,) in databases:
        with _session(_conninfo_of(target, database)) as session:
            for statement in (
                "ALTER SUBSCRIPTION {} DISABLE",
                "ALTER SUBSCRIPTION {} SET (slot_name = NONE)",
            ):
                session.execute(SQL(statement).format(Identifier(job.id)))
            session.execute(SQL("DROP SUBSCRIPTION {}").format(Identifier(job.id)))


def manual_cleanup(job: Import) -> str:
    return f"DROP PUBLICATION {job.id}; SELECT pg_drop_replication_slot('{job.id}');"
