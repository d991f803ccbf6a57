"""The MySQL implementation of `EngineImport` (sixfold/importing/importer.py): mysqldump, and the binary log.

The command makes the first copy, and finds its GTIDs. The writer replicates from there
(db_instance/engines/mysql/importing.py). Nothing is created at the source.
"""

import random
import ssl
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from typing import Any, Final

import pymysql

from cluster.engine import Login
from cluster.imports import Import, ImportSource
from db_instance.engines.programs import MYSQL
from runtime.addresses import host_and_port
from runtime.user_files import chunks_of
from sixfold.client_programs import client_program, print_notice
from sixfold.comparison.compare import compare
from sixfold.display.output import some_of
from sixfold.errors import CommandFailed
from sixfold.history.engine import Server
from sixfold.importing.importer import LoginRefused, SourceReport
from sixfold.importing.pipelines import Program, Running, authority_file, started
from sixfold.mysql import connections, import_checks
from sixfold.mysql.client import NO_LOGIN_FILE
from sixfold.mysql.dumps import adapted
from sixfold.mysql.import_checks import rows_of
from sixfold.mysql.table_reader import MysqlReader, quote_name

ERRORS: Final = pymysql.Error
WHILE_FOLLOWING: Final[Mapping[str, str]] = {"event_scheduler": "OFF"}
"""The source's events run there, and their changes arrive through replication."""

_ACCESS_DENIED: Final = 1045
_LOCK_TIMEOUT: Final = 1205
_LOCK_ATTEMPTS: Final = 10
_SNAPSHOT_S_MAX: Final = 5.0
_HAS_SNAPSHOT: Final = "-- Setting savepoint"
"""mysqldump --verbose prints this once its transaction has started."""

_SESSION: Final = (
    "SET lock_wait_timeout = 1, wait_timeout = 31536000 /*!80000 , information_schema_stats_expiry = 0 */"
)
_TABLES: Final = (
    "FROM information_schema.tables WHERE table_schema = database() AND table_type = 'BASE TABLE'"
)
_MISSING_DEFINERS: Final = """
SELECT definer FROM information_schema.triggers WHERE trigger_schema = database()
 UNION SELECT definer FROM information_schema.routines WHERE routine_schema = database() AND security_type = 'DEFINER'
 UNION SELECT definer FROM information_schema.views WHERE table_schema = database() AND security_type = 'DEFINER'
 UNION SELECT definer FROM information_schema.events WHERE event_schema = database()
EXCEPT SELECT concat(user, '@', host) FROM mysql.user
"""

_MODES: Final = {
    "disable": "DISABLED",
    "prefer": "PREFERRED",
    "require": "REQUIRED",
    "verify-ca": "VERIFY_CA",
    "verify-full": "VERIFY_IDENTITY",
}
_CLIENT: Final = ("--no-defaults", "--protocol=TCP", "--max-allowed-packet=1G")
_DUMP: Final = (
    *("--default-character-set=utf8mb4", "--single-transaction", "--set-gtid-purged=OFF", "--verbose"),
    *("--routines", "--events", "--no-tablespaces", "--column-statistics=0", "--get-server-public-key"),
)


def _tls_of(source: ImportSource) -> dict[str, Any]:
    if source.sslmode == "disable":
        return {"ssl_disabled": True}
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = source.sslmode == "verify-full"
    if source.sslmode.startswith("verify"):
        context.load_verify_locations(cadata=source.authority)
    else:
        context.verify_mode = ssl.CERT_NONE
    return {"ssl": context}


def _connect_to_source(source: ImportSource) -> "pymysql.Connection[Any]":
    def connect(tls: dict[str, Any]) -> "pymysql.Connection[Any]":
        where: dict[str, Any] = {"host": source.host, "port": source.port, "database": source.database, **tls}
        password = source.password.encode()
        return pymysql.connect(
            user=source.user, password=password, autocommit=True, init_command=_SESSION, **where
        )

    try:
        return connect(_tls_of(source))
    except pymysql.OperationalError as error:
        if source.sslmode != "prefer" or "SSL" not in str(error):
            raise
        return connect({"ssl_disabled": True})


class MysqlImporter:
    """The `Importer` of MySQL."""

    def __init__(self, source: ImportSource) -> None:
        self._source = source
        self._stack = ExitStack()
        try:
            self._session = self._stack.enter_context(_connect_to_source(source))
        except pymysql.OperationalError as error:
            kind = LoginRefused if error.args[0] == _ACCESS_DENIED else CommandFailed
            raise kind(f"cannot connect to the source: {error.args[-1]}") from None
        self._target_session: pymysql.Connection[Any] | None = None
        self._log_sizes: dict[str, int] = {}
        self._changes = 0

    def _in_target(self, target: Server, query: str, *values: object) -> list[tuple[Any, ...]]:
        """Query the target, always in one session. If the writer restarts, the command fails instead of mixing states."""
        if self._target_session is None:
            self._target_session = self._stack.enter_context(connections.connect(target))
            self._target_session.select_db(self._source.database)
            rows_of(self._target_session, "SET information_schema_stats_expiry = 0")
        return rows_of(self._target_session, query, *values)

    def inspect(self) -> SourceReport:
        return import_checks.inspect(self._session, self._source)

    def lock(self, id: str) -> bool:
        return rows_of(self._session, "SELECT get_lock(%s, 0)", id) == [(1,)]

    def copy(self, job: Import, target: Server) -> str:
        with connections.connect(target) as session:
            for name in (
                self._source.database,
                Login().database,
            ):  # commands then connect to the imported one
                rows_of(session, f"DROP DATABASE IF EXISTS {quote_name(name)}")
        with ExitStack() as stack:
            program = self._dump(target, stack.enter_context(authority_file(self._source.authority)))
            with self._writes_paused() if job.follows else nullcontext():
                position = self.position() if job.follows else ""
                dump = stack.enter_context(started(program, stdout=subprocess.PIPE))
                if job.follows:
                    _wait_for_snapshot(dump)
            _load(dump, target)
        self._report_missing_definers(target)
        return position

    def _dump(self, target: Server, authority: str) -> Program:
        source = self._source
        args = [
            client_program(MYSQL, "mysqldump", target.bindir),
            *_CLIENT,
            *_DUMP,
            f"--ssl-mode={_MODES[source.sslmode]}",
        ]
        args += [f"--ssl-ca={authority}"] if source.sslmode.startswith("verify") else []
        args += [f"--host={source.host}", f"--port={source.port}", f"--user={source.user}"]
        return Program(
            [*args, "--databases", "--", source.database], {"MYSQL_PWD": source.password, **NO_LOGIN_FILE}
        )

    def _try_to_lock(self) -> bool:
        """Lock the database's tables against writes. New writes wait for this at most a second."""
        locks = ", ".join(
            f"{quote_name(name)} READ" for (name,) in rows_of(self._session, f"SELECT table_name {_TABLES}")
        )
        try:
            rows_of(self._session, f"LOCK TABLES {locks}" if locks else "DO 0")
        except pymysql.OperationalError as error:
            if error.args[0] != _LOCK_TIMEOUT:
                raise
            return False
        return True

    @contextmanager
    def _writes_paused(self) -> Iterator[None]:
        """Pause writes to the database, so that a snapshot matches the GTIDs. mysqldump's own lock for that needs
        more privileges, and blocks the whole server behind any long query."""
        for attempt in range(_LOCK_ATTEMPTS):
            if self._try_to_lock():
                break
            time.sleep(random.uniform(1, 2 + attempt))
        else:
            raise CommandFailed("a long transaction at the source keeps the copy from starting")
        try:
            yield
        finally:
            rows_of(self._session, "UNLOCK TABLES")

    def position(self) -> str:
        return str(rows_of(self._session, "SELECT @@global.gtid_executed")[0][0])

    def has_applied(self, job: Import, target: Server, position: str) -> bool:
        return self._in_target(target, "SELECT gtid_subset(%s, @@global.gtid_executed)", position) == [(1,)]

    def change_marker(self, job: Import, target: Server) -> object:
        """Count the changes that have arrived since the first call.

        The source's GTIDs also advance with its other databases. In the target's binary log, those transactions
        are empty.
        """
        ((own_id,),) = self._in_target(target, "SELECT @@server_id")
        sizes = {name: size for name, size, *_ in self._in_target(target, "SHOW BINARY LOGS")}
        known, self._log_sizes = self._log_sizes or sizes, sizes
        for name, size in sizes.items():
            if known.get(name) != size:
                events = self._in_target(target, "SHOW BINLOG EVENTS IN %s FROM %s", name, known.get(name, 4))
                self._changes += sum(
                    server != own_id and kind in ("Table_map", "Query") and text not in ("BEGIN", "COMMIT")
                    for _, _, kind, server, _, text in events
                )
        return self._changes

    def has_open_writes(self) -> bool:
        is_locked = self._try_to_lock()
        rows_of(self._session, "UNLOCK TABLES")
        return not is_locked

    def copy_unreplicated(self, job: Import, target: Server) -> None:
        """Raise AUTO_INCREMENT counters, which a rolled back INSERT advances only at the source."""
        query = f"SELECT table_name, auto_increment {_TABLES} AND auto_increment IS NOT NULL"
        ours = dict(self._in_target(target, query))
        for name, counter in rows_of(self._session, query):
            if counter > ours.get(name, counter):
                self._in_target(target, f"ALTER TABLE {quote_name(name)} AUTO_INCREMENT = {counter:d}")

    def differences(self, target: Server) -> list[str]:
        schemas = (self._source.database,)
        with _connect_to_source(self._source) as old, connections.connect(target) as new:
            found = compare(MysqlReader(old, schemas), MysqlReader(new, schemas))
        return [f"{each.name}: {each.summary}" for each in found]

    def finish(self, target: Server) -> None:
        """Enable the events that replication has created as disabled."""
        query = "SELECT event_name, definer FROM information_schema.events WHERE event_schema = database() AND status "
        enabled = {name for name, _ in rows_of(self._session, query + "= 'ENABLED'")}
        for name, definer in self._in_target(target, query + "LIKE '%SIDE_DISABLED'"):
            user, _, host = definer.rpartition("@")
            account = "CURRENT_USER" if user == "root" else f"{quote_name(user)}@{quote_name(host)}"
            if name in enabled:
                self._in_target(target, f"ALTER DEFINER = {account} EVENT {quote_name(name)} ENABLE")
        self._report_missing_definers(target)

    def _report_missing_definers(self, target: Server) -> None:
        if missing := sorted(name for (name,) in self._in_target(target, _MISSING_DEFINERS)):
            print_notice(
                "accounts are not copied; create these, because triggers, views, routines or events run as them:"
                f" {some_of(missing)}"
            )

    def release_source(self, job: Import) -> None:
        """Do nothing: the import has created nothing at the source."""

    def close(self) -> None:
        self._stack.close()


def _wait_for_snapshot(dump: Running) -> None:
    deadline_s = time.monotonic() + _SNAPSHOT_S_MAX
    while _HAS_SNAPSHOT not in dump.messages():
        if dump.process.poll() is not None:
            return dump.check()
        if time.monotonic() > deadline_s:
            raise CommandFailed(f"mysqldump did not start its transaction within {_SNAPSHOT_S_MAX:.0f} s")
        time.sleep(0.002)


def _load(dump: Running, target: Server) -> None:
    host, port = host_and_port(target.address)
    args = [
        client_program(MYSQL, "mysql", target.bindir),
        *_CLIENT,
        "--binary-mode",
        "-h",
        host,
        "-P",
        str(port),
        "-u",
        target.login.user,
    ]
    with started(Program(args, NO_LOGIN_FILE), stdin=subprocess.PIPE) as load:
        assert dump.process.stdout is not None and load.process.stdin is not None
        with suppress(BrokenPipeError), dump.process.stdout as script, load.process.stdin as pipe:
            pipe.writelines(adapted(chunks_of(script), print_notice))
        load.check()
        dump.check()


def open_source(source: ImportSource) -> MysqlImporter:
    return MysqlImporter(source)


def release_target(job: Import, target: Server) -> None:
    """Do nothing: the writer stops replicating when the import's phase changes."""


def manual_cleanup(job: Import) -> str:
    return ""
