"""Random MySQL statements for the differential test, with session settings that the binary log may not carry."""

import random
from collections import Counter
from typing import Final

import pymysql
from pymysql.constants import ER

from runtime.network.addresses import host_and_port
from tests.harness import mysql_dialect
from tests.harness.mysql_dialect import Connection
from tests.readers.differential import Answers
from tests.readers.mysql_answers import INDEXES, answers_of

_TABLES: Final = ("t0", "t1", "t2")
_SESSIONS: Final = 3
_CONNECT_S: Final = 60

_COLUMNS: Final = (
    "owner int, n int, word varchar(30), body text, tags json, spot point NOT NULL SRID 0,"
    " at timestamp(3) NULL DEFAULT now(3), twice bigint AS (2 * n)"
)
_INSERT: Final = """INSERT {table} (owner, n, word, body, tags, spot)
WITH RECURSIVE series (i) AS (SELECT {n} UNION ALL SELECT i + 1 FROM series WHERE i < {n} + {rows})
SELECT {owner}, i, concat(elt(1 + i MOD 3, 'about', 'cats', 'wörd'), i),
       concat(elt(1 + i MOD 4, 'about cats', 'with dogs', 'two words', 'dogs'), repeat(' padding', i MOD 9 * 40)),
       json_array(i MOD 5, 5 + i MOD 7), point(i MOD 97, i MOD 89) FROM series"""

_DML: Final = {
    "insert": _INSERT,
    "update": "UPDATE {table} FORCE INDEX (PRIMARY) SET n = n + {n}, at = sysdate(3) WHERE id IN ({ids})",
    "update text": "UPDATE {table} FORCE INDEX (PRIMARY) SET body = concat('cats about ', uuid()), word = 'dogs' WHERE id IN ({ids})",
    "update json": "UPDATE {table} FORCE INDEX (PRIMARY) SET tags = json_set(tags, '$[0]', {n} MOD 5) WHERE id IN ({ids})",
    "update point": "UPDATE {table} FORCE INDEX (PRIMARY) SET spot = point({n}, 100 * rand()) WHERE id IN ({ids})",
    "delete": "DELETE {table} FROM {table} FORCE INDEX (PRIMARY) WHERE id IN ({ids})",
    "insert without a key": "INSERT log (n) VALUES ({n}), ({n}), ({rows} / 7)",
}
_DDL: Final = {
    "add index": ("ALTER TABLE {table} ADD {definition}",),
    "drop index": ("DROP INDEX {index} ON {table}",),
    "rebuild": ("ALTER TABLE {table} FORCE, ALGORITHM = {algorithm}",),
    "optimize": ("OPTIMIZE TABLE {table}",),
    "analyze": ("ANALYZE TABLE {table} UPDATE HISTOGRAM ON n",),
    "add column": ("ALTER TABLE {table} ADD {extra} {type}",),
    "drop column": ("ALTER TABLE {table} DROP {extra}",),
    "change metadata": ("ALTER TABLE {table} ALTER owner SET DEFAULT {n}, COMMENT '{n}'",),
    "change type": ("ALTER TABLE {table} MODIFY at {time_type}(3) NULL DEFAULT now(3)",),
    "convert": ("ALTER TABLE {table} CONVERT TO CHARACTER SET {charset}",),
    "row format": ("ALTER TABLE {table} ROW_FORMAT = {row_format}",),
    "truncate": ("TRUNCATE {table}", _INSERT),
    "swap": ("RENAME TABLE t0 TO spare, t1 TO t0, t2 TO t1, spare TO t2",),
    "create from query": (
        "DROP TABLE IF EXISTS report",
        "CREATE TABLE report SELECT n / 7 AS part, week(at) AS week, rand() AS chance FROM {table}",
    ),
    "partition": ("ALTER TABLE log PARTITION BY HASH (n) PARTITIONS {partitions}",),
    "delete without a key": ("DELETE FROM log LIMIT 5",),
    "view": ("CREATE OR REPLACE VIEW v AS SELECT id, n / {n} AS part, week(at) AS week FROM {table}",),
    "trigger": (
        "DROP TRIGGER IF EXISTS g",
        "CREATE TRIGGER g AFTER DELETE ON {table} FOR EACH ROW INSERT log (n) VALUES (old.n)",
    ),
    "function": ("DROP FUNCTION IF EXISTS f", "CREATE FUNCTION f() RETURNS text RETURN {n} / 3"),
    "event": ("DROP EVENT IF EXISTS e", "CREATE EVENT e ON SCHEDULE EVERY {n} DAY DO DO 0"),
}
_TYPES: Final = (
    "int DEFAULT 7",
    "timestamp",
    "timestamp NULL DEFAULT '2020-02-03 04:05:06'",
    "datetime(6) DEFAULT now(6)",
    "bigint AS (n + 1) STORED",
    "varchar(60) DEFAULT (n / 7)",
    "int AS (week('2021-01-01' + INTERVAL n DAY)) STORED",
    "int AS (week('2021-01-01' + INTERVAL n DAY))",
    "varchar(20) DEFAULT (monthname('2021-03-01'))",
)
"""No generated column divides, because any replica computes it again for each row, without the session's precision."""
_SESSION_SETTINGS: Final = (
    "innodb_ft_enable_stopword = OFF",
    "innodb_ft_user_stopword_table = 'main/stopwords'",
    "div_precision_increment = 12",
    "default_week_format = 3",
    "auto_increment_increment = 5, auto_increment_offset = 2",
    "time_zone = '+05:30'",
    "lc_time_names = 'de_DE'",
    "sql_mode = ''",
    "sql_mode = 'ANSI'",
    "explicit_defaults_for_timestamp = OFF",
    "collation_connection = latin1_swedish_ci",
    "old_alter_table = ON",
    "foreign_key_checks = OFF",
    "timestamp = 1700000000",
)
_LENIENT: Final = "SET sql_mode = ''"
_REFUSED: Final = (1060, 1061, 1067, 1091, 1292, 1674)
"""A column or index exists, or does not; a default or a date does not suit the SQL mode; the statement is unsafe."""


def _connect(server: str, database: str = "main") -> Connection:
    session = mysql_dialect.connect(*host_and_port(server), _CONNECT_S)
    session.select_db(database)
    return session


class Workload:
    """Changes a database, and continues in a copy of it from time to time. See `differential.Workload`."""

    def __init__(self, rng: random.Random, writer: str) -> None:
        self.settings = (f"innodb_buffer_pool_size={rng.choice((8, 16))}M",)
        self.statements = Counter[str]()
        self._rng = rng
        self._writer = writer
        self._databases = ["d0"]
        """The newest one comes last."""
        self._sessions: dict[int, Connection] = {}

    def create(self) -> None:
        self._run(
            "main",
            "CREATE TABLE stopwords (value varchar(30))",
            "INSERT stopwords VALUES ('cats')",
            "CREATE DATABASE d0",
            "CREATE TABLE d0.log (n int)",
        )
        for at, table in enumerate(_TABLES):
            names = list(INDEXES)[1:][at * 3 :][:3]
            key, indexes = "id bigint AUTO_INCREMENT PRIMARY KEY", (INDEXES[it].definition for it in names)
            inserts = (self._fill(_INSERT, table=table, owner=it, rows=60) for it in range(_SESSIONS))
            self._run("d0", f"CREATE TABLE {table} ({key}, {_COLUMNS}, {', '.join(indexes)})", *inserts)

    def step(self) -> None:
        actions = (self._change_rows, self._change_schema, self.number_rows, self._copy_database)
        self._rng.choices(actions, (77, 20, 2, 1))[0]()

    def _change_rows(self) -> None:
        """Each session changes only its own rows, but the scan of a small table can still meet another's locks."""
        rng = self._rng
        owner, table, name = rng.randrange(_SESSIONS), rng.choice(_TABLES), rng.choice([*_DML])
        session = self._session(owner)
        own = session.execute(f"SELECT id FROM {table} WHERE owner = {owner} ORDER BY id").fetchall()
        ids = [id for (id,) in own[int(rng.random() * len(own)) :][: rng.choice((1, 5, 30))]]
        statement = self._fill(_DML[name], table=table, owner=owner, ids=", ".join(map(str, [0, *ids])))
        session.execute("SAVEPOINT s")
        try:
            session.execute(statement)
            self.statements[name] += 1
        except pymysql.OperationalError as error:
            if error.args[0] != ER.LOCK_WAIT_TIMEOUT:
                raise
        session.execute(rng.choice(("COMMIT", "COMMIT", "ROLLBACK", "ROLLBACK TO s", "DO 0", "DO 0")))

    def _session(self, owner: int) -> Connection:
        settings = self._random_settings()
        if owner not in self._sessions:
            self._sessions[owner] = _connect(self._writer, self._databases[-1])
            self._sessions[owner].execute(
                f"{settings}, autocommit = 0, innodb_lock_wait_timeout = 1, transaction_isolation = 'READ-COMMITTED'"
            )
        return self._sessions[owner]

    def _random_settings(self) -> str:
        return f"SET {', '.join(self._rng.sample(_SESSION_SETTINGS, 3))}"

    def _change_schema(self) -> None:
        self._close_sessions()
        name = self._rng.choice([*_DDL, *["add index"] * 8, *["add column", "change metadata"] * 3])
        table = self._rng.choice(_TABLES)
        statements = [self._fill(each, table=table) for each in _DDL[name]]
        try:
            self._run(self._databases[-1], self._random_settings(), *statements)
        except pymysql.Error as error:
            if error.args[0] not in _REFUSED:
                raise
        else:
            self.statements[name] += 1

    def number_rows(self) -> None:
        """Fill a table without a key from overlapping transactions, and then give it one."""
        self._close_sessions()
        table, database = self._rng.choice(_TABLES), self._databases[-1]
        self._run(database, f"DROP TABLE {table}", f"CREATE TABLE {table} ({_COLUMNS})")
        for owner in self._rng.choices(range(_SESSIONS), k=5):
            self._session(owner).execute(self._fill(_INSERT, table=table, owner=owner))
        self._close_sessions()
        key = "id bigint AUTO_INCREMENT PRIMARY KEY FIRST"
        changes = self._rng.choice(([f"ADD {key}"], ["ADD id bigint", f"MODIFY {key}"]))
        self._run(database, self._random_settings(), *(f"ALTER TABLE {table} {each}" for each in changes))
        self.statements["number rows"] += 1

    def _copy_database(self) -> None:
        self._close_sessions()
        *older, source = self._databases
        copy, settings = f"d{int(source[1:]) + 1}", self._random_settings()
        self._run("main", *(f"DROP DATABASE {each}" for each in older), f"CREATE DATABASE {copy}")
        for table in (*_TABLES, "log"):
            old, new = f"{source}.{table}", f"{copy}.{table}"
            self._run("main", settings, _LENIENT, f"CREATE TABLE {new} LIKE {old}", self._copying(old, new))
        self._databases = [source, copy]
        self.statements["copy database"] += 1

    def replace_table(self, table: str) -> None:
        """Follow the advice of a secondary region that has stopped at this table, unless it is gone."""
        database, name = table.split(".")
        if database not in self._databases:
            return
        with _connect(self._writer, database) as session:
            definition = session.execute(f"SHOW CREATE TABLE {name}").fetchone()[1]
        if name == "v":
            self._run(database, "DROP VIEW v", definition)
        else:
            create, swap = (
                definition.replace(f"`{name}`", "fixed", 1),
                f"RENAME TABLE {name} TO wrong, fixed TO {name}",
            )
            self._run(database, _LENIENT, create, self._copying(table, "fixed"), swap, "DROP TABLE wrong")
        self.statements["replace a table for the secondary region"] += 1

    def _copying(self, table: str, copy: str) -> str:
        with _connect(self._writer) as session:
            found = session.execute(f"SHOW COLUMNS FROM {table}").fetchall()
        columns = ", ".join(row[0] for row in found if " GENERATED" not in row[-1])
        return f"INSERT {copy} ({columns}) SELECT {columns} FROM {table}"

    def _fill(self, template: str, **chosen: object) -> str:
        rng = self._rng
        index = rng.choice(list(INDEXES)[1:])
        values = {
            "index": index,
            "definition": INDEXES[index].definition,
            "owner": rng.randrange(_SESSIONS),
            "n": rng.randrange(1, 100),
            "rows": rng.choice((1, 10, 80)),
            "extra": f"extra{rng.randrange(3)}",
            "type": rng.choice(_TYPES),
            "time_type": rng.choice(("datetime", "timestamp")),
            "algorithm": rng.choice(("DEFAULT", "COPY")),
            "charset": rng.choice(("latin1", "utf8mb4")),
            "row_format": rng.choice(("DYNAMIC", "COMPACT", "COMPRESSED")),
            "partitions": rng.randrange(1, 4),
        }
        return template.format_map(values | chosen)

    def _run(self, database: str, *statements: str) -> None:
        with _connect(self._writer, database) as session:
            for each in statements:
                session.execute(each)

    def _close_sessions(self) -> None:
        while self._sessions:
            with self._sessions.popitem()[1] as session:
                try:
                    session.commit()
                except pymysql.Error as error:
                    if not mysql_dialect.is_gone(error):  # after a failover
                        raise

    def settle(self) -> str:
        self._close_sessions()
        with _connect(self._writer) as session:
            return mysql_dialect.position(session)

    def has_applied(self, replica: str, position: str) -> bool:
        with _connect(replica) as session:
            return session.execute("SELECT gtid_subset(%s, @@global.gtid_executed)", [position]).fetchone()[0]

    def answers(self, server: str) -> Answers:
        found = {}
        with _connect(server) as session:
            for database in self._databases:
                found |= answers_of(session, database)
        return found
