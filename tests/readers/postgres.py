"""PostgreSQL's random statements for the differential test."""

import random
from collections import Counter
from typing import Final

import psycopg
from psycopg import errors
from psycopg.pq import TransactionStatus

from runtime.network.addresses import host_and_port
from tests.harness.postgres_dialect import Connection
from tests.readers.differential import Answers
from tests.readers.postgres_answers import INDEXES, answers_of

_TABLES: Final = ("t0", "t1", "t2")
_SESSIONS: Final = 3
_IDS: Final = 1500

_CREATE: Final = """
CREATE TABLE {table} (id int CONSTRAINT {table}_key PRIMARY KEY, n int, word text, tags int[], document tsvector,
                      spot point, embedding vector(3), large text) WITH (fillfactor = {fill})"""
_INSERT: Final = """
INSERT INTO {table} SELECT g, g % 9, 'w' || g * {n} % 997, ARRAY[g % 11, g % 13], ('w' || g || ' x' || g % 5)::tsvector,
       point(g % 991, g * {n} % 983), ARRAY[1 + g % 89, g % 97, g * {n} % 101] FROM generate_series({first}, {last}) g"""
_SOME: Final = "id BETWEEN {first} AND {last}"

_DML: Final = {
    "insert": f"{_INSERT} ON CONFLICT DO NOTHING",
    "upsert": f"{_INSERT} ON CONFLICT (id) DO UPDATE SET word = excluded.word, embedding = excluded.embedding",
    "update": f"UPDATE {{table}} SET n = n + 1, spot = point(n, id % 500), tags = ARRAY[n] WHERE {_SOME}",
    "update without indexes": f"UPDATE {{table}} SET large = 'l{{n}}' WHERE {_SOME}",
    "toast": "UPDATE {table} SET large = (SELECT string_agg(md5(g || word), '') FROM generate_series(1, 400) g)"
    " WHERE id % 200 = {n}",
    "delete": f"DELETE FROM {{table}} WHERE {_SOME}",
    "delete scattered": "DELETE FROM {table} WHERE id % 100 = {n}",
    "lock rows": f"SELECT FROM {{table}} WHERE {_SOME} FOR KEY SHARE",
    "set hint bits": "SELECT count(word) FROM {table} WHERE id > {first}",
}
_DDL: Final = {
    "create index": "DROP INDEX IF EXISTS {table}_{index}; CREATE INDEX {table}_{index} ON {table} USING {using}",
    "recreate table": f"DROP TABLE {{table}} CASCADE; {_CREATE}; {_INSERT}",
    # The second TRUNCATE keeps the files. On any PostgreSQL, SP-GiST then reads blocks that it has cached, and fails.
    "truncate": f"DROP INDEX IF EXISTS {{table}}_spgist; TRUNCATE {{table}}; {_INSERT}; TRUNCATE {{table}}; {_INSERT}",
    "add column": "ALTER TABLE {table} DROP IF EXISTS extra CASCADE, ADD extra timestamptz DEFAULT now()",
    "rewrite": "ALTER TABLE {table} DROP IF EXISTS extra CASCADE, ADD extra bigserial",
    "unlogged": f"ALTER TABLE {{table}} SET UNLOGGED; {_DML['update']}; ALTER TABLE {{table}} SET LOGGED",
    "move table": "ALTER TABLE {table} SET TABLESPACE {space}",
    "cluster": "CLUSTER {table} USING {table}_key",
    "materialize": "DROP MATERIALIZED VIEW IF EXISTS m; CREATE MATERIALIZED VIEW m AS SELECT id, word FROM {table}",
}
_MAINTENANCE: Final = {
    "vacuum": ("VACUUM {table}",),
    "freeze": ("VACUUM (FREEZE, ANALYZE, INDEX_CLEANUP on) {table}",),
    "vacuum without indexes": ("VACUUM (INDEX_CLEANUP off) {table}",),
    "shrink": ("DELETE FROM {table} WHERE ctid > '(8,0)'", "VACUUM {table}"),
    "vacuum full": ("VACUUM FULL {table}",),
    "vacuum catalog": ("VACUUM FULL pg_class", "VACUUM pg_attribute"),
    "reindex": ("REINDEX TABLE CONCURRENTLY {table}",),
    "index concurrently": (
        "CREATE INDEX CONCURRENTLY IF NOT EXISTS {table}_{index} ON {table} USING {using}",
    ),
    "two-phase commit": ("BEGIN", _DML["update"], "PREPARE TRANSACTION 'p'", "COMMIT PREPARED 'p'"),
    "checkpoint": ("CHECKPOINT",),
}
_SESSION_SETTINGS: Final = (
    "synchronous_commit = off",
    "wal_compression = on",
    "maintenance_work_mem = '2MB'",
    "enable_seqscan = off",
    "vacuum_freeze_min_age = 0",
    "default_tablespace = other",
    "default_transaction_isolation = 'repeatable read'",
)


def _connect(server: str, database: str = "main") -> Connection:
    host, port = host_and_port(server)
    return psycopg.connect(
        host=host, port=port, user="sixfold", dbname=database, autocommit=True, prepare_threshold=None
    )


class Workload:
    """Changes a database, and continues in a copy of it from time to time. See `differential.Workload`."""

    def __init__(self, rng: random.Random, writer: str) -> None:
        self.settings = (
            f"shared_buffers={rng.choice((2, 8, 8))}MB",
            f"full_page_writes={rng.choice(('off', 'off', 'on'))}",
            "autovacuum=off",  # it would change the results of approximate searches at a quiet point
            "hot_standby_feedback=off",  # so that VACUUM removes the rows that were just deleted
            "max_prepared_transactions=1",
            "max_standby_streaming_delay=-1",
            "wal_recycle=off",  # or the overlays would stop growing, and no rebase would be due
        )
        self.statements = Counter[str]()
        self._rng = rng
        self._writer = writer
        self._databases = ["d0"]
        """The newest one comes last."""
        self._sessions: dict[int, Connection] = {}

    def create(self) -> None:
        self._run(
            "main",
            "CREATE EXTENSION pg_prewarm",
            "CREATE TABLE filler WITH (fillfactor = 10) AS SELECT repeat('f', 700) FROM generate_series(1, 1300)",
            "CREATE TABLESPACE other LOCATION ''",
            "CREATE DATABASE d0",
        )
        self._run("d0", *(f"CREATE EXTENSION {each}" for each in ("amcheck", "bloom", "pg_trgm", "vector")))
        for table in _TABLES:
            self._run("d0", self._fill(f"{_CREATE}; {_INSERT}", table=table, first=1, last=_IDS))
        for name in list(INDEXES)[1:]:
            self._run("d0", self._fill(_DDL["create index"], index=name))

    def step(self) -> None:
        actions = (
            self._change_rows,
            self._change_schema,
            self._maintain,
            self._copy_frozen,
            self.copy_database,
        )
        self._rng.choices(actions, (70, 14, 14, 1, 1))[0]()

    def _change_rows(self) -> None:
        rng = self._rng
        number, name, setting = rng.randrange(_SESSIONS), rng.choice([*_DML]), rng.choice(_SESSION_SETTINGS)
        statement = self._fill(_DML[name])
        ending = rng.choice(("COMMIT", "COMMIT", "COMMIT", "ROLLBACK", "ROLLBACK TO s", "", ""))
        if number not in self._sessions:
            self._sessions[number] = _connect(self._writer, self._databases[-1])
            self._sessions[number].execute(f"SET lock_timeout = 20; SET {setting}")
        try:
            self._sessions[number].execute(f"BEGIN; SAVEPOINT s; {statement}; {ending}")
            self.statements[name] += 1
        except (errors.LockNotAvailable, errors.SerializationFailure):
            self._sessions[number].execute("ROLLBACK")

    def _change_schema(self) -> None:
        name = self._rng.choice([*_DDL, *["create index"] * 6])
        self._alone(name, "BEGIN", _DDL[name], self._rng.choice(("COMMIT", "COMMIT", "COMMIT", "ROLLBACK")))

    def _maintain(self) -> None:
        name = self._rng.choice([*_MAINTENANCE])
        self._alone(name, *_MAINTENANCE[name])

    def _alone(self, name: str, *statements: str) -> None:
        self._close_sessions()
        table, setting = self._rng.choice(_TABLES), self._rng.choice(_SESSION_SETTINGS)
        database = self._rng.choice([*self._databases, self._databases[-1]])
        self._run(database, f"SET {setting}", *(self._fill(each, table=table) for each in statements))
        self.statements[name] += 1

    def _copy_frozen(self) -> None:
        self._close_sessions()
        table = self._rng.choice(_TABLES)
        with _connect(self._writer, self._databases[-1]) as session, session.transaction():
            with session.cursor().copy(f"COPY {table} TO STDOUT") as copy:
                rows = b"".join(copy)
            session.execute(f"TRUNCATE {table}")
            with session.cursor().copy(f"COPY {table} FROM STDIN (FREEZE)") as copy:
                copy.write(rows)
        self.statements["copy freeze"] += 1

    def copy_database(self) -> None:
        self._close_sessions()
        *older, source = self._databases
        number = int(source[1:]) + 1
        copy, strategy = f"d{number}", "wal_log" if number % 3 else "file_copy"
        self._run(source, f"VACUUM {', '.join(_TABLES)}")
        self._run("main", *(f"DROP DATABASE {each}" for each in older))
        self._run("main", f"CREATE DATABASE {copy} TEMPLATE {source} STRATEGY {strategy}")
        self._databases = [source, copy]
        self.statements[f"copy database with {strategy}"] += 1

    def _fill(self, template: str, **chosen: object) -> str:
        rng = self._rng
        first = rng.randrange(1, _IDS)
        values = {
            "table": rng.choice(_TABLES),
            "index": rng.choice(list(INDEXES)[1:]),
            "first": first,
            "last": first + rng.choice((3, 60, 400)),
            "n": rng.randrange(1, 100),
            "fill": rng.choice((30, 100)),
            "space": rng.choice(("pg_default", "other")),
            **chosen,
        }
        return template.format(using=INDEXES[values["index"]].definition, **values)

    def _run(self, database: str, *statements: str) -> None:
        with _connect(self._writer, database) as session:
            for each in statements:
                session.execute(each)

    def _close_sessions(self) -> None:
        for session in self._sessions.values():
            try:
                if session.info.transaction_status is not TransactionStatus.IDLE:
                    session.execute("COMMIT")
            except psycopg.OperationalError:
                if not session.broken:  # by a failover
                    raise
            session.close()
        self._sessions.clear()

    def settle(self) -> str:
        self._close_sessions()
        with _connect(self._writer) as session:
            return session.execute("SELECT pg_logical_emit_message(true, '', '')::text").fetchone()[0]

    def has_applied(self, replica: str, position: str) -> bool:
        with _connect(replica) as session:
            return session.execute("SELECT pg_last_wal_replay_lsn() >= %s", [position]).fetchone()[0]

    def answers(self, server: str) -> Answers:
        with _connect(server) as session:  # correct pages in the buffers would hide wrong ones in the files
            session.execute("SELECT pg_prewarm('filler') FROM generate_series(1, 4)")
        found = {}
        for database in self._databases:
            with _connect(server, database) as session:
                found |= answers_of(session)
        return found

    # Rebases

    def checkpoint(self) -> None:
        self._run("main", "CHECKPOINT")

    def warm(self, reader: str) -> None:
        """Write a reader's changed pages, and read some into its buffers."""
        with _connect(reader, self._databases[-1]) as session:
            session.execute("CHECKPOINT")
            answers_of(session, only="Index Only Scan")

    def fill_log(self) -> None:
        """Make the readers' overlays grow, without changing a page."""
        self._run("main", "SELECT pg_logical_emit_message(true, '', repeat('x', 3000000))", "CHECKPOINT")
