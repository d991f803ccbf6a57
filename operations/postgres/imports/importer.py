"""The PostgreSQL implementation of `EngineImport` (operations/importing/importer.py): logical replication.

The first copy reads the snapshot of a temporary slot, so an interrupted command leaves no slot at the source. Only
then does the import get a permanent slot at the same position, and a subscription.
"""

import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import cached_property
from typing import Final

import psycopg
from psycopg.conninfo import make_conninfo
from psycopg.sql import SQL, Identifier

from cluster.engine import Login
from cluster.imports import (
    AUTHORITY_FILE,
    ID_PREFIX,
    PASSFILE,
    RESUME_TRIGGERS,
    RESUMING_EVENT_TRIGGERS,
    UNDO_OVERRIDES,
    Import,
    ImportSource,
)
from db_instance.engines.programs import POSTGRES
from operations.client_programs import client_program
from operations.comparison.coverage import Compared
from operations.errors import CommandFailed
from operations.history.engine import Server
from operations.importing.findings import Difference, Handling, Item
from operations.importing.importer import LoginRefused, SourceChanging, SourceReport
from operations.importing.pipelines import Program, authority_file, outputs_of
from operations.postgres.extensions import Session
from operations.postgres.imports import checks as import_checks
from operations.postgres.imports import database as import_database
from operations.postgres.imports import event_triggers
from operations.postgres.imports import following as import_following
from operations.postgres.imports import schemas as import_schemas
from operations.postgres.imports.checks import IS_USERS, tables_of
from operations.postgres.imports.extensions import extension_substitutes
from operations.postgres.imports.following import TRUNCATE_SUFFIX
from operations.postgres.imports.inheritance import inheritance_differences
from operations.postgres.imports.large_objects import copy_large_objects, large_objects_checksum
from operations.postgres.imports.programs import FirstCopy, ServerPrograms
from operations.postgres.imports.relations import inexact_columns, relations_of
from operations.postgres.imports.roles import copy_roles
from operations.postgres.imports.rows import RowCopy, common_relations, sequence_states
from operations.postgres.imports.schemas import Definitions
from operations.postgres.imports.sessions import (
    OF_SOURCE,
    OF_TARGET,
    source_options,
    target_options,
    wal_sender_options,
)
from operations.postgres.imports.settings import (
    Settings,
    copy_settings,
    formats_like_c,
    setting_differences,
    settings_of,
)
from runtime.network.addresses import host_and_port
from runtime.sql.postgres import connect

ERRORS: Final = psycopg.Error
WHILE_FOLLOWING: Final[Mapping[str, str]] = {}

_APPLICATION: Final = "sixfold import"
_PSQL: Final = ("--no-psqlrc", "--quiet", "--set=ON_ERROR_STOP=1")
_LOCK_S_MAX: Final = 30
_TRANSACTION_S_MAX: Final = 300
_SLOT_S_MAX: Final = 30.0
_POLL_S: Final = 0.02

_FLUSH: Final = "SELECT pg_logical_emit_message(true, 'sixfold', '')"
"""The commit of this message flushes all earlier commits. It returns an LSN after them."""

_OPEN_WRITES: Final = f"""
SELECT FROM pg_locks JOIN pg_class ON pg_class.oid = relation JOIN pg_database ON pg_database.oid = database
 WHERE datname = current_database() AND mode = 'RowExclusiveLock' AND relkind = 'r' AND {IS_USERS}
UNION ALL SELECT FROM pg_prepared_xacts WHERE database = current_database()
UNION ALL SELECT FROM pg_stat_activity WHERE datname = current_database() AND backend_xid IS NOT NULL
                                         AND usesysid IS NOT NULL
"""
"""A schema change has a transaction ID, also while it waits for an exclusive lock. Autovacuum has no user."""

_SPELLINGS: Final = f"""
SELECT unnest(string_to_array(obj_description(oid, 'pg_subscription'), ' ')) FROM pg_subscription
 WHERE starts_with(subname, '{ID_PREFIX}')
"""
"""The subscription's comment stores the result of `import_schemas.spellings`, and the modes of event triggers."""


def _target_session(target: Server, database: str) -> Session:
    return connect(_conninfo_of(target, database), OF_TARGET)


def _conninfo_of(target: Server, database: str) -> str:
    host, port = host_and_port(target.address)
    return make_conninfo(
        host=host,
        port=port,
        user=target.login.user,
        dbname=database,
        application_name=_APPLICATION,
    )


def _source_conninfo(source: ImportSource, authority: str) -> str:
    return make_conninfo(
        host=source.host,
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
            self._session = self._stack.enter_context(self._open())
        except psycopg.OperationalError as error:
            self._stack.close()
            kind = LoginRefused if "password" in str(error) else CommandFailed
            raise kind(f"cannot connect to the source: {error}") from None
        self._settings = settings_of(self._session)
        self._session.execute(f"SET lock_timeout = '{_LOCK_S_MAX}s'")
        self._target_session: Session | None = None
        self._rows: RowCopy | None = None
        self._target_dumps: Sequence[bytes] = ()
        self._found: list[Difference] = []
        """The differences that the cut-over has found before it compares the rows."""
        self._uncopied: list[Item] = []
        self.compared = Compared()

    def _open(self, **more: str) -> Session:
        return connect(
            self._conninfo, OF_SOURCE, password=self._source.password, application_name=_APPLICATION, **more
        )

    @cached_property
    def _source_options(self) -> str:
        return source_options(self._session, self._conninfo, password=self._source.password)

    def _in_target(self, target: Server) -> Session:
        """Return the one session with the target. If the writer restarts, the command fails instead of mixing states."""
        if self._target_session is None:
            self._target_session = self._stack.enter_context(_target_session(target, self._source.database))
        return self._target_session

    def _settings_in(self, target: Server) -> Settings:
        with _target_session(target, self._source.database) as session:
            return settings_of(session)

    def _programs(self, target: Server) -> tuple[ServerPrograms, ServerPrograms]:
        """Return the programs for the source and for the target. All are of the target's version."""

        def connected(conninfo: str, **variables: str) -> ServerPrograms:
            def program(name: str, *args: str) -> Program:
                path = client_program(POSTGRES, name, target.bindir)
                return Program([path, "--no-password", f"--dbname={conninfo}", *args], variables)

            dump_all = program("pg_dumpall", f"--database={self._source.database}")
            return ServerPrograms(
                program("pg_dump"), dump_all, program("pg_restore"), program("psql", *_PSQL)
            )

        # A connection pooler may refuse options, so the source gets this one only if it needs it.
        money = "" if formats_like_c(self._settings["lc_monetary"].value) else " --lc_monetary=C"
        loading = target_options(self._in_target(target))
        return (
            connected(
                self._conninfo,
                PGPASSWORD=self._source.password,
                PGOPTIONS=self._source_options + money,
            ),
            connected(_conninfo_of(target, self._source.database), PGOPTIONS=loading),
        )

    def inspect(self) -> SourceReport:
        return import_checks.inspect(self._session, self._source, self._settings)

    def substitutes(self, target: Server) -> list[Item]:
        sides = self._session, self._in_target(target)
        own = self._session.execute("SELECT rolname FROM pg_roles WHERE rolname = %s", [target.login.user])
        advice = "the cluster's superuser has this name, and keeps its attributes and defaults; rename the source's role"
        return [
            *(Item("role", name, Handling.NAMED, advice) for (name,) in own),
            *import_database.locale_substitutes(*sides),
            *extension_substitutes(*sides),
            *import_following.restricted_functions(*sides),
            *self._uncopied,
        ]

    def lock(self, id: str) -> bool:
        return self._session.execute("SELECT pg_try_advisory_lock(hashtext(%s))", [id]).fetchone() == (True,)

    def copy(self, job: Import, target: Server) -> str:
        release_target(job, target)
        self._create_database(target)
        session, tables = self._in_target(target), tables_of(self._session)
        if job.follows:
            self.release_source(job)
            keyed = [each.name for each in tables if each.has_key]
            referring = [each.name for each in tables if each.refers and each.is_owned and not each.has_key]
            import_following.create_publications(self._session, job.id, keyed, referring)
        with self._snapshot(job) as snapshot:
            first = FirstCopy(*self._programs(target), snapshot, self._settings["server_encoding"].value)
            with first.schema():
                copy_settings(self._session, session, self._settings, self._settings_in(target))
                import_following.pin_search_paths(self._session, session, job.id, self._settings)
                with self._row_copy(target, snapshot) as (_, rows):
                    rows.copy(
                        [name for name, (old, _) in rows.pairs.items() if old.extension or old.kind == "m"]
                    )
                first.rows(tables, excluded=relations_of(self._session, of_extensions_only=True))
                of_rows = [] if job.follows else self._verify_copy(target, snapshot)
            session.execute("ANALYZE")
            dumps = [*first.source.definitions(f"--snapshot={snapshot}"), *first.target.definitions()]
            definitions = self._definitions(target, outputs_of(dumps))
            spellings = import_schemas.spellings(*definitions)
            if job.follows:
                self._subscribe(job, target, spellings)
            else:
                session.execute(UNDO_OVERRIDES)
                self._uncopied += inexact_columns(self._session)
        self._uncopied += [
            Item(
                "difference in",
                each.name,
                Handling.NAMED,
                " ".join(each.detail.split()) + "; correct it in the cluster",
            )
            for each in (
                *self._schema_differences(target, definitions, spellings),
                *rows.failures(),
                *of_rows,
            )
        ]
        return ""

    def _verify_copy(self, target: Server, snapshot: str) -> list[Difference]:
        """Compare the rows of a copy that gets no cut-over. `inexact_columns` names differences in the binary form."""
        with self._row_copy(target, snapshot) as (_, rows):
            found = [each for each in rows.differences() if not each.name.startswith("binary form ")]
            rows.require_all_rows()
            self.compared = rows.compared()
            return [*found, *rows.uncovered()]

    def _create_database(self, target: Server) -> None:
        with _target_session(target, "template1") as session:
            import_database.check_collations(self._session, session)
            import_database.drop_database(session, self._source.database)
            copy_roles(self._session, session)
            import_database.create_database(self._session, session)
            if self._source.database != Login().database:  # commands then connect to the imported database
                import_database.drop_database(session, Login().database)

    @contextmanager
    def _row_copy(self, target: Server, snapshot: str = "") -> Iterator[tuple[Session, RowCopy]]:
        """Yield a session that reads one snapshot of the source. The target commits if the block succeeds."""
        session = self._in_target(target)
        with self._open() as reader, reader.transaction(), session.transaction():
            reader.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY")
            if snapshot:
                reader.execute(SQL("SET TRANSACTION SNAPSHOT {}").format(snapshot))
            for each in (reader, session):
                each.execute(f"SET LOCAL lock_timeout = '{_LOCK_S_MAX}s'")
            yield reader, RowCopy(reader, session)

    def _definitions(self, target: Server, dumps: Sequence[bytes]) -> tuple[Definitions, Definitions]:
        """Parse the dumps of the source's schema and roles, which are followed by the target's."""
        ((own,),) = self._session.execute("SELECT quote_ident(%s)", [target.login.user])
        version = self._session.info.server_version

        def parsed(schema: str, roles: str) -> Definitions:
            of_roles = import_schemas.role_definitions(roles, own, has_grant_options=version >= 16_00_00)
            return {
                **import_schemas.schema_definitions(schema, own, has_maintain=version >= 17_00_00),
                **of_roles,
            }

        texts = [each.decode(errors="backslashreplace") for each in dumps]
        return parsed(*texts[:2]), parsed(*texts[2:])

    def _schema_differences(
        self, target: Server, definitions: tuple[Definitions, Definitions], spellings: set[str]
    ) -> list[Difference]:
        return [
            *import_schemas.schema_differences(*definitions, spellings),
            *inheritance_differences(self._session, self._in_target(target)),
            *setting_differences(self._settings, self._settings_in(target)),
        ]

    @contextmanager
    def _snapshot(self, job: Import) -> Iterator[str]:
        """Yield the name of a snapshot. If the import follows, its temporary slot starts exactly there."""
        with self._open(**({"replication": "database"} if job.follows else {})) as holder:
            if job.follows:
                yield _create_temporary_slot(holder, f"{job.id}_copy")
            else:
                holder.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
                yield holder.execute("SELECT pg_export_snapshot()").fetchall()[0][0]

    def _subscribe(self, job: Import, target: Server, spellings: set[str]) -> None:
        session, authority = self._in_target(target), AUTHORITY_FILE if job.source.authority else ""
        options = self._source_options and wal_sender_options(self._session)
        conninfo = make_conninfo(_source_conninfo(job.source, authority), passfile=PASSFILE, options=options)
        # Since version 16, the default is to apply a change as its table's owner, whom row security may refuse.
        as_superuser = ", run_as_owner = true" if session.info.server_version >= 16_00_00 else ""
        create = SQL(
            f"CREATE SUBSCRIPTION {{0}} CONNECTION {{1}} PUBLICATION {{0}}, {job.id}{TRUNCATE_SUFFIX}"
            f" WITH (create_slot = false, copy_data = false, streaming = off{as_superuser});"
            " COMMENT ON SUBSCRIPTION {0} IS {2}"
        )
        self._session.execute(
            "SELECT pg_copy_logical_replication_slot(%s, %s, false)", [f"{job.id}_copy", job.id]
        )
        import_following.pin_worker_settings(session)
        with session.transaction():
            words = event_triggers.suspend(self._session, session, spellings)
            session.execute(create.format(Identifier(job.id), conninfo, " ".join(sorted(words))))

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
        pairs, replicated = (
            common_relations(self._session, self._in_target(target)),
            self._replicated(job, target),
        )
        others = [old for name, (old, _) in pairs.items() if name not in replicated and old.is_populated]
        versions = "SELECT pg_relation_filenode(min(tableoid)), count(*), sum(hashtext(ctid::text || xmin::text)) FROM ONLY "
        return (
            last_commit.fetchall(),
            [self._session.execute(versions + it.name).fetchall() for it in others if it.kind != "S"],
            sequence_states(self._session, [it.name for it in others if it.kind == "S"]),
            large_objects_checksum(self._session),
        )

    def _replicated(self, job: Import, target: Server) -> set[str]:
        """Return the tables whose rows the source publishes, and the target subscribes to."""
        subscribed = self._in_target(target).execute(
            "SELECT srrelid::regclass::text FROM pg_subscription_rel JOIN pg_subscription ON oid = srsubid"
            " WHERE subname = %s",
            [job.id],
        )
        published = self._session.execute(
            "SELECT prrelid::regclass::text FROM pg_publication_rel JOIN pg_publication AS it ON it.oid = prpubid"
            " WHERE pubname = %s",
            [job.id],
        )
        return {name for (name,) in {*subscribed} & {*published}}

    def has_open_writes(self) -> bool:
        return self._session.execute(_OPEN_WRITES).rowcount > 0

    @contextmanager
    def copy_unreplicated(self, job: Import, target: Server) -> Iterator[None]:
        session = self._in_target(target)
        session.execute(RESUME_TRIGGERS)  # the writer may do so only a second later
        # The target's dumps come first, because they would wait for the locks of the copy.
        self._target_dumps = outputs_of(self._programs(target)[1].definitions())
        with self._row_copy(target) as (reader, self._rows):
            words = event_triggers.suspend(reader, session, [it for (it,) in session.execute(_SPELLINGS)])
            comment = SQL("COMMENT ON SUBSCRIPTION {} IS {}")
            session.execute(comment.format(Identifier(job.id), " ".join(sorted(words))))
            self._rows.copy(sorted(self._rows.pairs.keys() - self._replicated(job, target)))
            if not copy_large_objects(reader, session):
                self._found.append(
                    Difference("large objects", "their contents or privileges differ after the copy")
                )
            yield
            session.execute(_FLUSH)  # the subscription commits asynchronously

    def differences(self, target: Server) -> list[Difference]:
        """Read the source's definitions last, because `change_marker` does not see a change of them."""
        assert self._rows is not None
        of_rows = self._rows.differences()
        self.compared = self._rows.compared()
        # pg_dump would queue behind a statement that waits for the comparison's locks.
        if self.has_open_writes():
            raise SourceChanging(self._source)
        with self._open() as fresh:
            self._settings = settings_of(fresh)
        dumps = outputs_of(self._programs(target)[0].definitions(f"--lock-wait-timeout={_LOCK_S_MAX * 1000}"))
        old, new = map(event_triggers.without_modes, self._definitions(target, [*dumps, *self._target_dumps]))
        spellings = {each for (each,) in self._in_target(target).execute(_SPELLINGS)}
        of_schema = self._schema_differences(target, (old, new), spellings)
        return [*of_schema, *self._found, *of_rows, *self._rows.uncovered(of_schema)]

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
        self._session.execute(f"DROP PUBLICATION IF EXISTS {job.id}, {job.id}{TRUNCATE_SUFFIX}")

    def close(self) -> None:
        self._stack.close()


def open_source(source: ImportSource) -> PostgresImporter:
    return PostgresImporter(source)


def release_target(job: Import, target: Server) -> None:
    with _target_session(target, "template1") as session:
        query = "SELECT datname FROM pg_subscription JOIN pg_database ON pg_database.oid = subdbid WHERE subname = %s"
        databases = session.execute(query, [job.id]).fetchall()
    for (database,) in databases:
        with _target_session(target, database) as session:
            for statement in (
                "ALTER SUBSCRIPTION {} DISABLE",
                "ALTER SUBSCRIPTION {} SET (slot_name = NONE)",
            ):
                session.execute(SQL(statement).format(Identifier(job.id)))
            with session.transaction():  # event triggers come last, so that none fires for these statements
                resuming = session.execute(RESUMING_EVENT_TRIGGERS).fetchall()
                session.execute(SQL("DROP SUBSCRIPTION {}").format(Identifier(job.id)))
                session.execute(UNDO_OVERRIDES)  # only now does the writer leave the triggers alone
                for (statement,) in resuming:
                    session.execute(statement)


def manual_cleanup(job: Import) -> str:
    return f"DROP PUBLICATION IF EXISTS {job.id}, {job.id}{TRUNCATE_SUFFIX}; SELECT pg_drop_replication_slot('{job.id}');"
