"""The pure parts of PostgreSQL's gateway."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from endpoints.gateway.connection import connect_to_engine
from endpoints.gateway.postgres import messages
from endpoints.gateway.postgres.failed_transaction import FailedTransaction
from endpoints.gateway.postgres.messages import SYNC, BadMessage, error, fatal, field, message, parse, ready
from endpoints.gateway.postgres.protocol_state import ProtocolState
from endpoints.gateway.postgres.scram import BOUND, PLAIN, ScramServer
from endpoints.gateway.postgres.sql_hints import SqlHints

_USE = message(b"B", bytes(8)) + message(b"E", bytes(5))


def _query(text):
    return message(b"Q", text + b"\0")


def _in_pieces(take, data, size):
    """Return the bytes that are forwarded."""
    passed = rest = b""
    for at in range(0, len(data), size):
        rest += data[at : at + size]
        count = take(rest)
        passed, rest = passed + rest[:count], rest[count:]
    return passed


@given(
    st.lists(st.tuples(st.sampled_from([b"D", b"Z"]), st.binary(max_size=9))),
    st.binary(max_size=9),
    st.integers(0, 99),
)
def test_both_ways_to_skip_agree(parts, tail, at):
    data, stops = b"".join(message(*each) for each in parts) + tail, messages.stops_at(b"Z")
    for start in (0, at):
        assert messages.skip(data, start, stops) == messages.plain_skip(data, start, stops)


@pytest.mark.parametrize("size", [1, 3, 7, 1000])
def test_a_row_that_looks_like_the_end_is_not_the_end(size):
    exchange, asked = ProtocolState(), parse(b"", b"SELECT 1") + _USE + SYNC + _query(b"BEGIN")
    assert _in_pieces(exchange.sent, asked, size) == asked
    rows = message(b"1") + message(b"D", ready(b"I")) * 3
    assert _in_pieces(exchange.received, rows, size) == rows and exchange.waiting == 2
    _in_pieces(exchange.received, ready(b"I") + ready(b"T"), size)
    assert exchange.is_quiet and not exchange.is_idle and exchange.unnamed == b""


def test_a_large_message_is_passed_on_as_it_arrives():
    exchange, large = ProtocolState(), _query(b"x" * 1_000_000)
    assert exchange.sent(large[:100]) == 100 and not exchange.is_quiet and not exchange.is_in_mid_request
    assert _in_pieces(exchange.sent, large[100:] + SYNC, 65_536) == large[100:] + SYNC
    assert (exchange.waiting, exchange.client_left) == (2, 0)


def test_only_a_confirmed_parse_is_the_unnamed_statement():
    exchange, good = ProtocolState(), parse(b"", b"SELECT 1")
    exchange.sent(good + parse(b"named", b"SELECT 2") + SYNC + parse(b"", b"nonsense") + SYNC)
    exchange.received(message(b"1") * 2 + ready(b"I"))
    assert exchange.unnamed == good
    exchange.received(error("42601", "syntax") + ready(b"I"))
    assert exchange.unnamed == b"" and exchange.is_idle


def test_a_sync_during_copy_gets_no_answer():
    exchange = ProtocolState()
    exchange.sent(_USE + SYNC)
    exchange.received(message(b"G", bytes(3)))
    assert exchange.is_in_mid_request
    exchange.sent(message(b"d", b"1\n") * 2 + message(b"c") + SYNC)
    exchange.received(ready(b"I"))
    assert exchange.is_idle


def test_the_client_does_not_see_a_shutdown():
    exchange, row = ProtocolState(), message(b"D", b"1")
    assert exchange.received(row + fatal("57P01", "bye")) == len(row) and exchange.fatal_error


def test_hints():
    hints = SqlHints()
    hints.read(
        b"""SET SESSION "App".tenant = 1; SELECT t.a, set_config('b.c', '', false); UPDATE t SET seeds = 1"""
    )
    assert hints.names == {b"app.tenant", b"b.c"} and not hints.is_uncapturable
    hints.read(b"SET seed TO 0.5")
    assert hints.is_uncapturable


def test_comments_neither_hide_nor_fake_hints():
    hints = SqlHints()
    hints.read(
        b"SET /* who */ app.tenant = 1 /* ; DISCARD ALL */; SELECT '; discard all', $a$;discard all$a$"
    )
    assert b"app.tenant" in hints.names and not (hints.discards_sequences or hints.is_uncapturable)
    hints.read(b"/* it's /* nested */ */ DISCARD -- what?\n ALL")
    assert hints.discards_sequences
    hints.read(b"-- first\nLOAD 'auto_explain'")
    assert hints.is_uncapturable


@pytest.mark.parametrize("text", [b"/* app='x' */ ROLLBACK", b"ROLLBACK; -- it's over", b"abort /**/ work"])
def test_a_rollback_with_a_comment_ends_a_failed_transaction(text):
    assert _answers(FailedTransaction(0, False), _query(text)) == [b"CROLLBACK\0", b"ZI"]


def _answers(transaction, data):
    said = b"".join(map(transaction.answer, messages.whole_messages(data)))
    return [
        field(each, b"C") if each[:1] == b"E" else each[:1] + each[5:]
        for each in messages.whole_messages(said)
    ]


def test_a_failed_transaction_in_the_extended_protocol():
    transaction = FailedTransaction(0, False)
    assert _answers(transaction, parse(b"", b"INSERT") + _USE + SYNC) == [b"08006", b"ZE"]
    assert _answers(transaction, _query(b"ROLLBACK TO a")) == [b"25P02", b"ZE"]
    assert _answers(transaction, parse(b"", b"COMMIT") + _USE + SYNC) == [b"1", b"2", b"CROLLBACK\0", b"ZI"]
    assert transaction.is_over


@pytest.mark.parametrize("commit", [_query(b"commit;"), parse(b"", b"END") + _USE])
def test_a_commit_never_looks_like_a_success(commit):
    transaction = FailedTransaction(0, False)
    assert _answers(transaction, commit) == [] and transaction.is_over


@pytest.mark.parametrize(
    ("mechanism", "flag"), [(PLAIN, b"y"), (BOUND, b"n"), (PLAIN, b"p=tls-server-end-point")]
)
def test_channel_binding_cannot_be_stripped(mechanism, flag):
    with pytest.raises(BadMessage):
        ScramServer(mechanism + bytes(5) + flag + b",,n=,r=abc", b"s=AA==,i=1", b"def", b"digest")


async def test_a_remote_client_never_reaches_loopback():
    with pytest.raises(PermissionError):
        await connect_to_engine("127.0.0.1:1", "10.0.0.7")
