"""The pure parts of the Data API."""

import json

import pytest

from api.data import mysql_types, passwords, postgres_types
from api.data.parameters import Parameter, read_parameters
from api.data.placeholders import for_mysql, for_postgres
from api.data.postgres_types import ColumnSource
from api.data.results import MAX_ROW_BYTES, Result, Rows, answer
from api.errors import ApiError
from api.protocols.json_protocol import read_json

GIVEN = {"a", "b", "1"}


@pytest.mark.parametrize(
    ("sql", "text", "names"),
    [
        ("SELECT :b, :a::date, :b, :1", "SELECT $1, $2::date, $1, $3", ["b", "a", "1"]),
        ("x[1:1], x[:a], x[:2], ARRAY[:a,:b]", "x[1:1], x[$1], x[:2], ARRAY[$1,$2]", ["a", "b"]),
        (r"'\', :a", r"'\', $1", ["a"]),
        (r"date'\', :a", r"date'\', $1", ["a"]),
        ("a$b$ + :a -- :b\n+ :b", "a$b$ + $1 -- :b\n+ $2", ["a", "b"]),
        ("j ? 'k' AND x LIKE '%' || :a", "j ? 'k' AND x LIKE '%' || $1", ["a"]),
    ],
)
def test_placeholders_become_numbers(sql, text, names):
    assert for_postgres(sql, GIVEN) == (text, names)


@pytest.mark.parametrize(
    "sql",
    [
        "' :a'' :b'",
        r"E'\' :a'",
        '" :a"',
        "$$ :a $$",
        "$f$ $$ :a $$ :b $f$",
        "/* /* */ :a */",
        "x::a",
        "f(x := 1)",
        "' :a",
        "$$ :a",
        "/* :a",
        "PREPARE p AS SELECT $1",
    ],
)
def test_what_only_looks_like_a_placeholder_stays(sql):
    assert for_postgres(sql, GIVEN) == (sql, [])


def test_mysql_has_its_own_quotes_and_comments():
    kept = "'\\' :a' \" :a\" ` :a` # :a\n-- :a\n/* /* :a */ @x:=1, l:LOOP"
    assert for_mysql(kept + " :b--:a /*! :b */", GIVEN) == (kept + " ?--? /*! ? */", ["b", "a", "b"])


@pytest.mark.parametrize(
    ("sql", "words"), [("SELECT :c", "Cannot find parameter: c"), ("SELECT $1, :a", "as :name")]
)
def test_wrong_placeholders_are_refused(sql, words):
    with pytest.raises(ApiError, match=words):
        for_postgres(sql, GIVEN)


@pytest.mark.parametrize(
    ("value", "hint", "words"),
    [
        ({}, "", "exactly one"),
        ({"isNull": False}, "", "exactly one"),
        ({"longValue": 1, "stringValue": "1"}, "", "exactly one"),
        ({"arrayValue": {"longValues": [1]}}, "", "array parameters"),
        ({"stringValue": "1; DROP TABLE t"}, "DECIMAL", "such as 12.50"),
        ({"stringValue": "31.12.2025"}, "DATE", "YYYY-MM-DD"),
        ({"stringValue": "2025-02-30"}, "DATE", "range"),
        ({"longValue": 5}, "UUID", "needs a stringValue"),
    ],
)
def test_bad_parameters_are_refused(value, hint, words):
    with pytest.raises(ApiError, match=words):
        read_parameters([{"name": "a", "value": value, "typeHint": hint}])


def test_a_timestamp_with_an_offset_becomes_utc():
    given = {"name": "a", "value": {"stringValue": "2025-01-01T00:30:00+01:00"}, "typeHint": "TIMESTAMP"}
    assert read_parameters([given]) == {"a": Parameter("2024-12-31 23:30:00", "TIMESTAMP")}


def test_a_large_double_may_be_written_without_an_exponent():
    given = [{"name": "a", "value": {"doubleValue": 10**20}}]
    body = json.dumps({"resourceArn": "r" * 11, "secretArn": "s" * 11, "sql": "", "parameters": given})
    read = read_json("rds-data", "ExecuteStatement", body.encode(), "BadRequestException")
    assert repr(read_parameters(read["parameters"])["a"].value) == "1e+20"


def test_mysqls_values_hold_nothing_that_a_user_wrote():
    assert mysql_types.literal(Parameter("'\\é")) == "_utf8mb4 X'275cc3a9'"
    assert mysql_types.literal(Parameter("1.5e2", "DECIMAL")) == "150"


def _answer(source, text, **request):
    return answer(Result([postgres_types.column("c", -1, source)], [[text]]), request)


@pytest.mark.parametrize(
    ("source", "text", "field"),
    [
        (ColumnSource("int8"), None, {"isNull": True}),
        (ColumnSource("float8"), b"-Infinity", {"doubleValue": "-Infinity"}),
        (ColumnSource("numeric"), b"0.00000010", {"stringValue": "0.00000010"}),
        (ColumnSource("numeric"), b"NaN", {"stringValue": "NaN"}),
        (ColumnSource("oid"), b"26", {"stringValue": "26"}),
        (ColumnSource("timestamptz"), b"2025-01-01 05:30:00+05:30", {"stringValue": "2025-01-01 00:00:00"}),
        (ColumnSource("_int4", "int4"), b"{}", {"arrayValue": {"longValues": []}}),
        (ColumnSource("_int4", "int4"), b"[0:1]={1,NULL}", {"arrayValue": {"longValues": [1, None]}}),
        (
            ColumnSource("_text", "text"),
            rb'{"NULL","{a,\"",""}',
            {"arrayValue": {"stringValues": ["NULL", '{a,"', ""]}},
        ),
    ],
)
def test_values_become_fields(source, text, field):
    assert _answer(source, text)["records"] == [[field]]


@pytest.mark.parametrize(
    ("text", "field"),
    [
        (b"12", {"longValue": 12}),
        (b"12.0", {"doubleValue": 12.0}),
        (b"-9223372036854775808", {"longValue": -(2**63)}),
        (b"9223372036854775808", {"doubleValue": 2.0**63}),
        pytest.param(b"9" * 400, {"stringValue": "9" * 400}, id="beyond a double"),
        (b"-Infinity", {"doubleValue": "-Infinity"}),
        (b"NaN", {"doubleValue": "NaN"}),
    ],
)
def test_decimals_become_numbers_on_request(text, field):
    options = {"decimalReturnType": "DOUBLE_OR_LONG"}
    assert _answer(ColumnSource("numeric"), text, resultSetOptions=options)["records"] == [[field]]


def test_rows_past_a_limit_are_not_kept():
    wide, many = Rows(), Rows(max_bytes=80)
    wide.add([bytes(MAX_ROW_BYTES)])
    for _ in range(10):
        many.add([None])
    assert not wide.refusal and not many.refusal
    wide.add([bytes(MAX_ROW_BYTES), b"x"])
    many.add([None])
    assert wide.refusal.code == "UnsupportedResultException" and "size limit" in many.refusal.message
    assert not wide.kept and not many.kept


def test_an_md5_password_is_checked():
    stored = "md53175bce1d3201d16594cebf9d7eb3f9d"
    assert passwords.matches("postgres", "postgres", stored) and not passwords.matches("postgres", "", stored)


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"sqll": ""}, "has no field 'sqll'"),
        ({"sql": None}, "lacks sql"),
        ({"sql": "x" * 65537}, "at most 65536"),
        ({"sql": "\ud800"}, "not valid Unicode"),
        ({"formatRecordsAs": "XML"}, "one of NONE, JSON"),
        ({"parameters": [{"value": {"longValue": True}}]}, "whole number"),
        ({"parameters": [{"value": {"longValue": 2**63}}]}, "64 bits"),
        ({"parameters": [{"value": {"doubleValue": 10**309}}]}, "fit into a double"),
        ({"parameters": [{"value": {"blobValue": "?"}}]}, "base64"),
    ],
)
def test_a_body_must_fit_the_model(change, words):
    body = json.dumps({"resourceArn": "r" * 11, "secretArn": "s" * 11, "sql": ""} | change)
    with pytest.raises(ApiError, match=words):
        read_json("rds-data", "ExecuteStatement", body.encode(), "BadRequestException")
