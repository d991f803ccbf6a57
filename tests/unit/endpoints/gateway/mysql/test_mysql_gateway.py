"""The pure parts of MySQL's gateway."""

import random

import pytest

from endpoints.gateway.mysql import handshake, sql_patterns
from endpoints.gateway.mysql.handshake import Greeting, HandshakeResponse, ServerTraits
from endpoints.gateway.mysql.packets import (
    CURSOR_EXISTS,
    MORE_RESULTS,
    PAYLOAD_BYTES_MAX,
    Command,
    header,
    mysql_error,
    ok,
    packet,
)
from endpoints.gateway.mysql.prepared import PreparedStatements, for_server
from endpoints.gateway.mysql.responses import ResponseParser

COLUMN, ROW, ERROR = b"\x03def" + bytes(20), b"\x01a", mysql_error(1317, "70100", "interrupted").payload
HELLO = HandshakeResponse(handshake.OFFERED, 1 << 24, 255, b"jane", b"shop", b"\x0cprogram_name\x05mysql")


def eof(status=2):
    return b"\xfe\0\0" + status.to_bytes(2, "little")


def prepared(id, columns, parameters):
    return b"\0" + bytes([id, 0, 0, 0, columns, 0, parameters, 0, 0, 0, 0])


@pytest.mark.parametrize(
    ("command", "payloads", "status"),
    [
        (Command.QUERY, [ok(3)], 3),
        (Command.QUERY, [ERROR], None),
        (Command.QUERY, [b"\x01", COLUMN, eof(), ROW, b"\0", b"\xfb", b"\xfe" + bytes(30), eof(1)], 1),
        (Command.QUERY, [b"\x01", COLUMN, eof(), ROW, ERROR], None),
        (Command.QUERY, [b"\x01", COLUMN, eof(MORE_RESULTS), eof(MORE_RESULTS), ok(2)], 2),
        (Command.EXECUTE, [b"\x01", COLUMN, eof(CURSOR_EXISTS)], CURSOR_EXISTS),
        (Command.FETCH, [b"\0\0a", eof()], 2),
        (Command.PREPARE, [prepared(1, 0, 0)], None),
        (Command.PREPARE, [prepared(1, 1, 1), COLUMN, eof(), COLUMN, eof()], None),
        (Command.FIELD_LIST, [COLUMN, eof()], None),
        (Command.STATISTICS, [b"Uptime: 5  Threads: 2  Questions: 77"], None),
        (Command.SET_OPTION, [eof()], 2),
    ],
)
def test_an_answer_ends_at_its_last_byte_however_it_is_cut(command, payloads, status):
    data = b"".join(map(packet, payloads))
    for step in range(1, len(data) + 1):
        answer = ResponseParser(command)
        for at in range(0, len(data), step):
            assert not answer.is_whole
            answer.feed(data[at : at + step])
        assert (answer.is_whole, answer.status, answer.failed) == (True, status, payloads[-1] == ERROR)


def test_the_rest_of_a_long_row_is_no_end():
    answer = ResponseParser(Command.FETCH)
    answer.feed(header(PAYLOAD_BYTES_MAX) + bytes(PAYLOAD_BYTES_MAX) + packet(eof()))
    assert not answer.is_whole
    answer.feed(packet(eof()))
    assert answer.is_whole


def test_login_packets_are_read_as_they_are_written():
    greeting = Greeting(ServerTraits(b"8.4.2", 8, 0), 1 << 30, bytes(range(65, 85)))
    assert handshake.read_greeting(greeting.payload()) == greeting
    hello, proof = handshake.read_hello(HELLO.payload(b"proof"), has_tls=True)
    assert (hello, proof.data, hello.program) == (HELLO, b"proof", "mysql")
    assert not handshake.read_hello(HELLO.payload(b""), has_tls=False)[0].flags & handshake.TLS


def test_a_corrupt_login_raises_only_value_errors():
    chance, whole = random.Random(1), HELLO.payload(b"proof")
    for _ in range(2000):
        data = bytearray(whole[: chance.randint(1, len(whole))])
        data[chance.randrange(len(data))] = chance.randrange(256)
        try:
            assert isinstance(handshake.read_hello(bytes(data), has_tls=False)[0].program, str)
        except ValueError:
            continue


def test_a_new_server_gets_its_own_id_and_the_types_of_the_parameters():
    statements = PreparedStatements()
    assert statements.add(packet(prepared(9, 0, 1)), b"DO ?", False) == packet(prepared(1, 0, 1))
    start, types = bytes([Command.EXECUTE, 1, 0, 0, 0, 0, 1, 0, 0, 0, 0]), b"\x01\x01\0"
    statement = statements.named_by(start)
    assert for_server(start + types + b"7", statement)[1] == 9
    assert for_server(start + b"\0" + b"7", statement)[11:] == b"\0" + b"7"
    statement.server_has_types = False
    assert for_server(start + b"\0" + b"7", statement)[11:] == types + b"7"
    assert for_server(start, None)[1:5] == bytes(4)


def test_only_the_marking_of_an_account_is_rewritten():
    text = b"/* it's */ create user 'j'@'%' identified with AWSAuthenticationPlugin as 'RDS' X"
    marking = sql_patterns.TOKEN_ACCOUNT.match(sql_patterns.without_comments(text))
    assert (
        sql_patterns.with_verifier(text, marking, "V")
        == b"/* it's */ create user 'j'@'%' identified with caching_sha2_password AS 'V' X"
    )
    assert not sql_patterns.TOKEN_ACCOUNT.match(
        b"CREATE USER j COMMENT 'j IDENTIFIED WITH AWSAuthenticationPlugin'"
    )


def test_questions_about_the_last_statement_are_recognised():
    asking = (
        b"SELECT 'a;', ROW_COUNT()",
        b"select found_rows( )",
        b"SHOW WARNINGS",
        b"SELECT @@warning_count",
        b"/* it's; */ SHOW -- all\n WARNINGS",
        b'# don\'t\nSELECT "a;", /*!50000 ROW_COUNT() */',
    )
    others = (
        b"SELECT row_count FROM t",
        b"INSERT INTO t VALUES ('ROW_COUNT() @@warning_count')",
        b"DELETE FROM t; SELECT ROW_COUNT()",
        b"CREATE VIEW v AS SELECT ROW_COUNT()",
        b"/*!50001 CREATE VIEW v AS SELECT ROW_COUNT() */",
        b"SELECT 1 /* not ROW_COUNT() */ -- nor FOUND_ROWS()",
        b"SELECT `ROW_COUNT()` FROM v",
    )
    assert all(map(sql_patterns.reads_diagnostics, asking)) and not any(
        map(sql_patterns.reads_diagnostics, others)
    )


@pytest.mark.parametrize(
    ("pattern", "text"),
    [
        (sql_patterns.KILL, b"/* pool */ KILL /* it's late */ QUERY 7 -- now"),
        (sql_patterns.REPEATABLE, b"/*!40101 SET NAMES utf8mb4 */"),
        (sql_patterns.REPEATABLE, b"COMMIT /*traceparent='00'*/"),
        (sql_patterns.CREATE_TABLE, b"# migration 7\nCREATE TABLE t (a int)"),
        (sql_patterns.PREPARE, b"-- x\nPREPARE p FROM 'SELECT ''/*'' # 1' /* y */;"),
    ],
)
def test_comments_do_not_hide_a_statement(pattern, text):
    assert sql_patterns.NOTABLE.match(text) and pattern.match(sql_patterns.without_comments(text))


def test_only_real_comments_are_removed():
    assert not sql_patterns.CREATE_TABLE.match(
        sql_patterns.without_comments(b"CREATE /*!32302 TEMPORARY*/ TABLE t (a int)")
    )
    assert sql_patterns.without_comments(text := b"SELECT 5--1, '#', `/*`, 2*/**/3") == text.replace(
        b"/**/", b"    "
    )


def test_statements_that_may_change_the_context_are_recognised():
    changing = (
        b"/* a */ USE b",
        b"DO 1; /*!40101SET NAMES latin1*/",
        b"SET @a = 1, sql_mode = ''",
        b"EXECUTE p",
    )
    others = (b"SELECT CAST(1 AS CHAR) -- use", b"UPDATE users SET names = 1", b"DROP TABLE t")
    assert all(map(sql_patterns.may_change_context, changing)) and not any(
        map(sql_patterns.may_change_context, others)
    )
