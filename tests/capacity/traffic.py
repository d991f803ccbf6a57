"""Clients that send the bare protocols, and the traffic that a gateway must answer as an instance does."""

import socket
import struct
from typing import NamedTuple

import pymysql
from pymysql.constants import CLIENT

from endpoints.gateway.mysql.packets import Command, packet, payloads
from endpoints.gateway.mysql.responses import ResponseParser
from endpoints.gateway.postgres.messages import HEAD, SYNC, TERMINATE, field, message, parse
from tests.capacity.gateway_tools import startup


class Case(NamedTuple):
    """One session's requests. Between the two lists, another session runs the migration and the gateway may act."""

    before: list
    after: list
    migration: str = ""
    is_asked: bool = True
    """The gateway asks the idle session for its state."""
    moves: bool = True
    """The answers are also the same after a switchover."""


class PostgresClient:
    """A wire protocol client of PostgreSQL. A request is a query's text, or messages that end with a Sync."""

    goodbye = TERMINATE

    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=100)
        self._parameters = {}
        self._file = self.socket.makefile("rb")
        self.socket.sendall(startup())
        self.id = next(int.from_bytes(body[:4]) for kind, body in self.answer() if kind == b"K")

    def encode(self, request):
        return message(b"Q", request.encode() + b"\0") if isinstance(request, str) else request

    def send(self, request):
        self.socket.sendall(self.encode(request))
        return self.answer()

    def answer(self):
        found = []
        while len(head := self._file.read(HEAD.size)) == HEAD.size:
            kind, body = head[:1], self._file.read(HEAD.unpack(head)[1] - 4)
            if kind == b"S":  # after a move, the gateway repeats all parameters
                name, value = body.split(b"\0")[:2]
                if self._parameters.get(name) == value:
                    continue
                self._parameters[name] = value
            elif kind == b"E":
                body = [field(head + body, each) for each in (b"V", b"C", b"M", b"R")]
            found.append((kind, _without_table_oids(body) if kind == b"T" else body))
            if kind == b"Z":
                return found
        return [*found, "closed"]

    def close(self):
        self._file.close()
        self.socket.close()


def _without_table_oids(description):
    columns, rest = [], description[2:]
    while rest:
        name, _, rest = rest.partition(b"\0")
        columns, rest = [*columns, (name, rest[6:18])], rest[18:]
    return columns


class MysqlClient:
    """A wire protocol client of MySQL. A request is a query's text, or the payload of a command."""

    goodbye = packet(bytes([Command.QUIT]))

    def __init__(self, port):
        self._driver = pymysql.connect(
            host="127.0.0.1",
            port=port,
            user="sixfold",
            database="main",
            autocommit=True,
            ssl_disabled=True,
            client_flag=CLIENT.MULTI_STATEMENTS,
        )
        self.socket = self._driver._sock
        self.socket.settimeout(100)
        self.id = int(self.send("SELECT CONNECTION_ID()")[3][1:])

    def encode(self, request):
        return packet(bytes([Command.QUERY]) + request.encode() if isinstance(request, str) else request)

    def send(self, request):
        self.socket.sendall(data := self.encode(request))
        return [] if data[4] == Command.CLOSE_STATEMENT else self.answer(data[4])

    def answer(self, command=Command.QUERY):
        answer, data = ResponseParser(command), b""
        while not answer.is_whole:
            if not (more := self.socket.recv(1 << 16)):
                return [*payloads(data), "closed"]
            answer.feed(more)
            data += more
        return [*map(_without_metadata_flag, payloads(data))]

    def close(self):
        self._driver._force_close()


def _without_metadata_flag(payload):
    """After a move, the server has prepared a statement anew, and so does not flag its columns as changed."""
    return (
        payload[:4] + bytes([payload[4] & ~0x04]) if payload[:1] == b"\xfe" and len(payload) == 5 else payload
    )


def _use(statement=b"", portal=b"", rows=0):
    bind = message(b"B", portal + b"\0" + statement + b"\0" + bytes(6))
    return bind + _fetch(portal, rows)


def _fetch(portal=b"", rows=0):
    return message(b"E", portal + b"\0" + struct.pack("!I", rows))


POSTGRES_SCHEMA = """
DROP SCHEMA public CASCADE; CREATE SCHEMA public; ALTER ROLE sixfold RESET ALL;
ALTER ROLE sixfold SET lock_timeout = '99s'; ALTER ROLE sixfold SET shop.region = 'north';
CREATE TABLE grows AS SELECT 1 AS a; CREATE TABLE goes AS SELECT 1 AS a; CREATE TABLE stays AS SELECT 1 AS a;
CREATE TABLE shrinks AS SELECT 1 AS a, 2 AS b; CREATE TABLE copied (a int); CREATE SEQUENCE one; CREATE SEQUENCE two;
CREATE TABLE accounts AS SELECT 10 AS debit, 999 AS credit; CREATE TABLE narrow (a numeric(5, 1), b int)
"""

_LITERALS = r"SELECT timestamptz '01/02/2020 00:00', 'a\tb'"

POSTGRES_CASES = {
    "unnamed statement": Case([parse(b"", b"SELECT 8") + SYNC], [_use() + SYNC, _use() + SYNC]),
    "unnamed statement that a query drops": Case(
        [parse(b"", b"SELECT 8") + SYNC], ["SELECT 1", _use() + SYNC]
    ),
    "unnamed statement that has failed": Case(
        [parse(b"", b"SELECT 8") + SYNC, parse(b"", b"nonsense") + SYNC], [_use() + SYNC]
    ),
    "unnamed portal after its transaction": Case(
        [parse(b"", b"VALUES (1), (2)") + _use(rows=1) + SYNC], [_fetch() + SYNC]
    ),
    "unnamed portal in a transaction": Case(
        ["BEGIN", parse(b"", b"VALUES (1), (2), (3)") + _use(rows=1) + SYNC],
        [_fetch(rows=1) + SYNC, "COMMIT"],
        is_asked=False,
        moves=False,
    ),
    "unnamed portal before currval": Case(
        ["SELECT nextval('two')"],
        [
            "BEGIN",
            parse(b"", b"VALUES (1), (2)") + _use(rows=1) + SYNC,
            parse(b"c", b"SELECT currval('two')") + _use(b"c", b"c") + SYNC,
            _fetch() + SYNC,
            "COMMIT",
        ],
    ),
    "sequences": Case(["SELECT nextval('one')"], ["SELECT lastval(), currval('one')"]),
    "discard after a comment": Case(["SET work_mem = '9MB'", "/* pool */ DISCARD ALL"], ["SHOW work_mem"]),
    "settings with comments": Case(
        ["/* it's */ SET /* who */ app.tenant = 'a' -- ;", "SET -- x\n TIME ZONE 'Asia/Tokyo'"],
        [
            "SHOW app.tenant",
            "SELECT '2020-01-01 UTC'::timestamptz",
        ],
    ),
    "random numbers": Case(["SET /* fixed */ seed = 0.5"], ["SELECT random()"], is_asked=False, moves=False),
    "prepared statements with comments": Case(
        ["/* a; b */ PREPARE p AS SELECT ';'; -- c; d", parse(b"e", b"/* c */ EXECUTE p") + SYNC],
        ["EXECUTE p", _use(b"e") + SYNC, "SELECT name, statement FROM pg_prepared_statements ORDER BY 1"],
    ),
    "another encoding": Case(
        ["SET client_encoding = LATIN1", parse(b"s", b"SELECT '\xfc'") + SYNC],
        [_use(b"s") + SYNC, "SHOW client_encoding"],
    ),
    "a column is added": Case(
        ["PREPARE p AS SELECT * FROM grows", parse(b"s", b"SELECT * FROM grows") + _use(b"s") + SYNC],
        ["SELECT 1", "EXECUTE p", _use(b"s") + SYNC, "DEALLOCATE p", "PREPARE p AS TABLE grows", "EXECUTE p"],
        "ALTER TABLE grows ADD b int",
    ),
    "columns of one type change places": Case(
        [
            "PREPARE p AS TABLE accounts",
            parse(b"s", b"TABLE accounts") + parse(b"", b"TABLE accounts") + SYNC,
        ],
        [_use() + SYNC, _use(b"s") + SYNC, "EXECUTE p"],
        "ALTER TABLE accounts DROP debit, ADD debit int DEFAULT 10",
    ),
    "the role gets other defaults": Case(
        ["SELECT 1"],
        ["SHOW lock_timeout", "SHOW shop.region", "SHOW bytea_output"],
        "ALTER ROLE sixfold RESET lock_timeout; ALTER ROLE sixfold SET shop.region = 'south';"
        " ALTER ROLE sixfold SET bytea_output = escape",
    ),
    "a column gets another scale": Case(
        ["PREPARE p AS SELECT a FROM narrow"], ["EXECUTE p"], "ALTER TABLE narrow ALTER a TYPE numeric(5, 2)"
    ),
    "settings change the meaning of literals": Case(
        [
            "SET TIME ZONE 'Asia/Tokyo'; SET DateStyle = DMY; SET standard_conforming_strings = off",
            f"PREPARE p AS {_LITERALS}",
            parse(b"s", _LITERALS.encode()) + SYNC,
            "RESET ALL",
            parse(b"t", _LITERALS.encode()) + SYNC,
        ],
        ["EXECUTE p", _use(b"s") + SYNC, _use(b"t") + SYNC],
    ),
    "a table is dropped": Case(
        [parse(b"g", b"SELECT * FROM goes") + parse(b"s", b"SELECT * FROM stays") + SYNC],
        [_use(b"s") + SYNC, "BEGIN", _use(b"g") + SYNC, "SELECT 1", "ROLLBACK", "DEALLOCATE g"],
        "DROP TABLE goes",
    ),
    "a column is dropped": Case(
        ["PREPARE a AS SELECT a FROM shrinks", "PREPARE b AS SELECT b FROM shrinks"],
        ["EXECUTE b", "EXECUTE a"],
        "ALTER TABLE shrinks DROP b",
    ),
    "errors, notices and empty queries": Case(
        ["SELECT 1 / 0"], ["", "-- nothing", "DO $$ BEGIN RAISE NOTICE 'n'; END $$", "SELECT 1; nonsense"]
    ),
    "copy": Case(
        ["COPY stays TO STDOUT"],
        [message(b"Q", b"COPY copied FROM STDIN\0") + message(b"d", b"1\n") + message(b"c"), "TABLE copied"],
    ),
    "defaults of transactions": Case(
        ["SET default_transaction_read_only = on", "SET default_transaction_isolation = serializable"],
        ["BEGIN", "SET TRANSACTION ISOLATION LEVEL READ COMMITTED", "DELETE FROM stays", "ROLLBACK"],
    ),
}


def _prepare(text):
    return bytes([Command.PREPARE]) + text.encode()


def _execute(id):
    return struct.pack("<BIBI", Command.EXECUTE, id, 0, 1)


_COUNTS = "SELECT ROW_COUNT(), FOUND_ROWS(), LAST_INSERT_ID()"
_DEPENDENT = (
    "SELECT 1 / 3, MONTHNAME('2020-03-01'), WEEK('2021-01-01'), TIMESTAMP '2020-01-01 00:00:00+00:00'"
)
_TRANSACTION = (
    "SELECT isolation_level, access_mode FROM performance_schema.events_transactions_current"
    " WHERE thread_id = ps_current_thread_id()"
)

MYSQL_SCHEMA = """
DROP DATABASE main; CREATE DATABASE main; USE main; DROP DATABASE IF EXISTS other; CREATE DATABASE other;
CREATE TABLE three (a int PRIMARY KEY); INSERT INTO three VALUES (1), (2), (3);
CREATE TABLE other.three (a int PRIMARY KEY); INSERT INTO other.three VALUES (7);
CREATE TABLE grows AS SELECT 1 AS a; CREATE TABLE goes AS SELECT 1 AS a; CREATE TABLE returns AS SELECT 1 AS a;
CREATE TABLE accounts AS SELECT 10 AS debit, 999 AS credit;
CREATE TABLE one (id serial); CREATE TABLE many (id serial); CREATE TABLE more (id serial); CREATE TABLE forced (id serial)
"""

MYSQL_CASES = {
    "counts of a query": Case(["SELECT * FROM three"], [_COUNTS]),
    "counts of an empty result": Case(["SELECT * FROM three WHERE a > 3"], [_COUNTS]),
    "counts of a large result": Case(
        ["SELECT 1 FROM three a, three b, three c, three d, three e, three f, three g LIMIT 2000, 5"],
        [_COUNTS],
    ),
    "counts that outlast a statement": Case(["SELECT * FROM three", "DO 1"], ["SET @a = 1", _COUNTS]),
    "counts of one row": Case(["SELECT * FROM three", "INSERT INTO one VALUES ()"], [_COUNTS]),
    "counts of several rows": Case(
        ["INSERT INTO many VALUES (), ()"], [_COUNTS], is_asked=False, moves=False
    ),
    "counts under limits": Case(
        ["SET max_join_size = 9, sql_safe_updates = 1, sql_mode = 'ANSI'", "SELECT 1 LIMIT 0"], [_COUNTS]
    ),
    "counts in a session that cannot move": Case(
        ["SET @`\xfc` = 1", "SELECT * FROM three"], [_COUNTS], moves=False
    ),
    "SQL_CALC_FOUND_ROWS": Case(
        ["SELECT SQL_CALC_FOUND_ROWS * FROM three LIMIT 1"], ["SELECT FOUND_ROWS()"], is_asked=False
    ),
    "counts around a prepare": Case(
        [_prepare(_COUNTS), "INSERT INTO more VALUES (), ()", _prepare("SELECT 1"), _execute(1)],
        ["SELECT * FROM three", _prepare("SELECT 2"), "SET NAMES latin1", _execute(1)],
        is_asked=False,
    ),
    "warnings": Case(
        ["SELECT 1 / 0", "SHOW WARNINGS"], ["/* it's */ SHOW WARNINGS"], is_asked=False, moves=False
    ),
    "an error": Case(
        ["SELECT nonsense"], ["SHOW ERRORS", "SELECT @@error_count"], is_asked=False, moves=False
    ),
    "no warnings": Case(["SELECT * FROM three"], ["SHOW WARNINGS", "SELECT @@warning_count"]),
    "words in comments": Case(["DO 1"], ["SELECT 1 /* ROW_COUNT() */ -- SHOW WARNINGS"]),
    "statements after comments": Case(
        ["/* v7 */ CREATE TABLE made (a int)", "# it's\nPREPARE p FROM 'SELECT 5' /* ; */"], ["EXECUTE p"]
    ),
    "the next id": Case(["SET insert_id = 50"], ["INSERT INTO forced VALUES ()", "TABLE forced"]),
    "the next transaction": Case(
        ["SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ ONLY"],
        ["BEGIN", _TRANSACTION, "COMMIT", "BEGIN", _TRANSACTION, "COMMIT"],
    ),
    "a later isolation level": Case(
        ["SET autocommit = 0", "SELECT 1"],
        ["SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE", "BEGIN", _TRANSACTION, "COMMIT"],
    ),
    "statements of two schemas": Case(
        [
            _prepare("TABLE three"),
            "/* x */ USE other",
            _prepare("TABLE three"),
            bytes([Command.INIT_DB]) + b"main",
            _prepare("SELECT DATABASE()"),
        ],
        [_execute(1), _execute(2), _execute(3)],
    ),
    "variables that a prepare reads": Case(
        [
            "SET div_precision_increment = 9, lc_time_names = de_DE, default_week_format = 3, time_zone = '+09:00'",
            _prepare(_DEPENDENT),
            "SET lc_time_names = fr_FR, time_zone = DEFAULT",
            _prepare(_DEPENDENT),
        ],
        [_execute(1), _execute(2)],
    ),
    "types of user variables": Case(
        ["SET @big = 9007199254740993", _prepare("SELECT @big, @big + 0")], [_execute(1)]
    ),
    "columns of one type change places": Case(
        [_prepare("TABLE accounts"), _execute(1)],
        [_execute(1)],
        "ALTER TABLE accounts MODIFY credit int FIRST",
    ),
    "a column is added": Case(
        [_prepare("SELECT * FROM grows"), _execute(1)],
        ["SELECT 1", _execute(1)],
        "ALTER TABLE grows ADD b int",
    ),
    "a table is dropped": Case(
        [_prepare("SELECT * FROM goes"), _prepare("TABLE three")],
        [_execute(2), _execute(1), "SHOW ERRORS", bytes([Command.CLOSE_STATEMENT, 1, 0, 0, 0]), "SELECT 1"],
        "DROP TABLE goes",
    ),
    "a table comes back": Case(
        [_prepare("SELECT * FROM returns")],
        [_execute(1), "CREATE TABLE returns AS SELECT 2 AS a", _execute(1)],
        "DROP TABLE returns",
    ),
    "several results and a reset": Case(
        ["SET @a = 1; SELECT @a; DO 1"], ["SELECT @a", bytes([Command.RESET_CONNECTION]), "SELECT @a", ""]
    ),
}
