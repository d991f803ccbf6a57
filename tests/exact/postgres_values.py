"""Values of every built-in PostgreSQL type, and of some user-defined ones, in their input syntax."""

from typing import Final

TEXTS: Final = (
    "",
    " ",
    "NULL",
    "a ",
    "it's",
    "back\\slash",
    "two\nlines\r\n",
    "\\.",
    "\t",
    '"(,)"',
    "é",
    "\x1b[2J",
    "'); DROP TABLE x; --",
    "$undo$",
    "%s",
    "\n\\q\n",
    ":x",
    "long " * 700,
)
UNICODE_TEXTS: Final = ("İstanbul", "ΟΔΟΣ", "😀", "e\u0301", "\u0085\ufeff")
RAW_TEXTS: Final = {
    "SQL_ASCII": r"E'\xe9\xff\xc2\x85'",
    "WIN1252": r"E'\x81\x80'",
    "EUC_JP": r"E'\xad\xf0\xf5\xa1'",
}
"""Literals with bytes that do not survive a conversion to UTF-8 and back."""

_JSON: Final = ("null", '{"b": 1,  "a": [1.50, "it\'s\\n", null], "b": 2}', '"NULL"', "[]", "1e400", "-0.0")
_FLOATS: Final = ("0.1", "-0", "NaN", "-Infinity", "1234567", "16777217", "1e-45")

BUILT_IN: Final = {
    "bool": ("t", "f"),
    "int2": ("-32768", "0"),
    "int4": ("2147483647", "-1"),
    "int8": ("9007199254740993", "-9223372036854775808"),
    "float4": _FLOATS,
    "float8": (*_FLOATS, "0.30000000000000004", "5e-324", "1.7976931348623157e308", "-NaN"),
    "numeric": ("1.0", "1.00", "NaN", "1e-30", "-12345678901234567890.0123456789"),
    "numeric(12,3)": ("0", "-1.5"),
    "money": ("-1234.56", "92233720368547758.07"),
    "text": TEXTS,
    "varchar": TEXTS,
    "bpchar": ("a", "a  ", ""),
    "char(5)": ("a", "", "é "),
    '"char"': ("a", "", "\\"),
    "name": ("a b", ""),
    "bytea": ("\\x", "\\x00ff275c", "\\x5c783030"),
    "bit(3)": ("101", "000"),
    "varbit": ("", "0", "000000001"),
    "date": ("2024-02-29", "0001-01-02 BC", "infinity", "2024-03-04"),
    "time": ("24:00:00", "00:00:00.000001"),
    "timetz": ("12:00+05:45", "06:15+00", "23:59:59.999999-15:59"),
    "timestamp": ("2024-03-31 02:30:00.000001", "-infinity", "294276-12-31 23:59:59"),
    "timestamptz": (
        "2024-10-27 00:30+00",
        "2024-10-27 01:30+00",
        "1800-01-01 00:00+00",
        "0044-03-15 12:00+00 BC",
    ),
    "interval": (
        "1 mon -2 days 00:00:01",
        "24:00:00",
        "1 day",
        "-1 day +02:00",
        "-1 year -1 day -00:00:00.1",
    ),
    "uuid": ("a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11",),
    "json": _JSON,
    "jsonb": _JSON,
    "jsonpath": ('strict $."a b"[*] ? (@ > 1.50)', "$"),
    "xml": ("<a> b</a>", "text", "", '<?xml version="1.1"?><a/>'),
    "inet": ("10.0.0.1", "10.0.0.1/8", "::ffff:1.2.3.4"),
    "cidr": ("10.0.0.0/8", "::/0"),
    "macaddr": ("08:00:2b:01:02:03",),
    "macaddr8": ("08:00:2b:01:02:03:04:05",),
    "point": ("(0.1,-0)", "(1e300,NaN)"),
    "line": ("{1,0.1,3}",),
    "lseg": ("[(0,0),(0.1,1)]",),
    "box": ("(0.1,1),(0,0)",),
    "path": ("[(0,0),(1,1)]", "((0,0),(1,1))"),
    "polygon": ("((0,0),(0.1,1),(1,0))",),
    "circle": ("<(0,0),0.1>",),
    "tsvector": ("", "'a b':1A,2 'it''s'"),
    "tsquery": ("a & !b", "a:* <2> (b | c)", "a & (b & c)"),
    "int4range": ("empty", "[1,5]", "(,)"),
    "int8range": ("[1,)",),
    "numrange": ("(1.0,1.500]",),
    "daterange": ("[2024-03-04,infinity]",),
    "tsrange": ("(,2024-03-04)",),
    "tstzrange": ("[2024-10-27 00:30+00,2024-10-27 01:30+00)",),
    "int4multirange": ("{}", "{[1,2),[5,)}"),
    "int8multirange": ("{[1,2)}",),
    "nummultirange": ("{[1.0,2.00]}",),
    "datemultirange": ("{[2024-03-04,2024-04-03)}",),
    "tsmultirange": ("{(,2024-03-04)}",),
    "tstzmultirange": ("{[2024-03-04 00:00+00,)}",),
    "oid": ("0", "4294967295"),
    "tid": ("(1,2)",),
    "xid": ("3",),
    "xid8": ("18446744073709551615",),
    "cid": ("1",),
    "pg_lsn": ("FFFFFFFF/1",),
    "pg_snapshot": ("10:20:10,14",),
    "txid_snapshot": ("10:20:",),
    "int2vector": ("1 2",),
    "oidvector": ("1 2",),
    "refcursor": ("a b",),
    "regclass": ("pg_class", "public.shared_numbers"),
    "regtype": ("integer", "public.mood"),
    "regrole": ("pg_monitor",),
}
NOT_UPGRADABLE: Final = {
    "aclitem": ("pg_monitor=r*w/pg_monitor",),
    "regcollation": ('"C"',),
    "regconfig": ("english",),
    "regdictionary": ("simple",),
    "regnamespace": ("public",),
    "regoper": ("||/",),
    "regoperator": ("+(integer,integer)",),
    "regproc": ("now",),
    "regprocedure": ("abs(integer)",),
}
"""`pg_upgrade` refuses columns of these types."""
WITHOUT_INPUT: Final = (
    "gtsvector",
    "pg_brin_bloom_summary",
    "pg_brin_minmax_multi_summary",
    "pg_dependencies",
    "pg_mcv_list",
    "pg_ndistinct",
    "pg_node_tree",
)

USER_TYPES: Final = """
CREATE EXTENSION citext; CREATE EXTENSION hstore; CREATE EXTENSION lo; CREATE EXTENSION pg_trgm;
CREATE TYPE mood AS ENUM ('', 'ok', 'it''s', 'NULL');
CREATE TYPE pair AS (a int, b text);
CREATE TYPE floatrange AS RANGE (subtype = float8);
CREATE DOMAIN price AS numeric CHECK (VALUE >= 0)
"""
USER_DEFINED: Final = {
    "public.mood": ("", "it's", "NULL"),
    "public.pair": ("(,)", '(1,"")', '(,"a,""b")'),
    "public.floatrange": ("[0.1,0.30000000000000004)",),
    "public.price": ("1.50", "0"),
    "public.citext": ("Ab", "aB"),
    "public.hstore": ("", 'a=>NULL, "b c"=>"NULL"'),
    "int4[]": ("{}", "[0:1]={1,NULL}", "{{1},{2}}"),
}

KEYS: Final = {
    "text": "'k ''' || {n}",
    "numeric": "{n} / 8.0",
    "float8": "{n} / 10.0",
    "bytea": "int4send({n})",
    "uuid": "md5({n}::text)::uuid",
    "timestamptz": "to_timestamp(1729989000 + 1800 * {n})",
    "public.citext": "'Key' || {n}",
    "bit(12)": "{n}::bit(12)",
    "int4[]": "ARRAY[{n}, NULL]",
}
"""For each type of key, an expression that gives another value for each number."""
