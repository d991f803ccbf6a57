"""Every built-in type of MySQL, with values at its edges. Each value is an SQL expression."""

_TEXTS = (
    "''",
    "' '",
    "'a '",
    "'NULL'",
    "'it''s'",
    r"'back\\slash'",
    r"'two\nlines\r\n'",
    r"'\0\Z'",
    "'0x00'",
    "'_sjis 0x8740'",
    "'_number 0'",
    "'); -- %s'",
    "'?'",
)
_UNICODE = (*_TEXTS, "'😀é'", "'Straße'")
_BYTES = ("X''", "X'00'", "X'5C27220D0A1A'", "X'FFFE80'", "X'E2825C'", "X'6120'", "'NULL'")
_POINT, _LINE, _RING = "POINT(0.1 -2)", "LINESTRING(0 0,1e-300 1)", "((0 0,1 0,1 1,0 0))"


def _shapes(*texts: str) -> tuple[str, ...]:
    return tuple(f"ST_GeomFromText('{each}')" for each in texts)


def _in(charset: str, *codes: str) -> tuple[str, ...]:
    return (*_TEXTS, *(f"_{charset} X'{each}'" for each in codes))


PLAIN_JSON = (
    "'null'",
    "'true'",
    "'[]'",
    "'{}'",
    "'\"\"'",
    "'-1'",
    "'0.5'",
    "'5000000000'",
    "'18446744073709551615'",
    r"""'{"b": [1, [2.5, {"c": null}], [], "x"], "a\\"1": "it''s\\n\\u0000 /* 1 */", "": false, "é": "😀"}'""",
    """'["2024-02-29", "base64:type15:AA==", "1.10", "a:", [[7]]]'""",
    "JSON_ARRAY(1 / 7e0, 3 / 7e0, 10 / 7e0, 100 / 7e0, 1000 / 7e0, 123 / 7e0, 1e-300 / 7)",
    "JSON_OBJECT('max', 1.7976931348623157e308, 'min', 5e-324, 'small', 0.00001234e0)",
    "JSON_OBJECT('n', 12345678901234567.89, 'price', 19.90)",
)
TYPED_JSON = (
    "JSON_OBJECT('price', 19.99, 'day', DATE '2024-02-29', 'list', JSON_ARRAY(1.5, 1.5e0, '1.5'))",
    "JSON_ARRAY(TIME '-23:59:59.5', TIMESTAMP '2024-01-01 08:00:00.000001', JSON_ARRAY(JSON_ARRAY(X'00FF')), X'')",
    "JSON_ARRAY(CAST(1 AS UNSIGNED), 5000000000, CAST(5 AS DECIMAL), 1e0, 1e15, 1e22, -0e0, NULL, 0.000)",
    "JSON_ARRAY(12345678901234567890123456789012345678901234567890, 12345678901234568e0, repeat(X'AB', 100))",
    "CAST(DATE '2024-02-29' AS JSON)",
    "CAST(2.5 AS JSON)",
    "CAST(22 / 7e0 AS JSON)",
)
"""Documents whose text does not tell the types. MySQL 5.7 has no way to read them."""

KEYS = {
    "tinyint": ("-128", "0", "127"),
    "tinyint(1)": ("0", "1"),
    "smallint unsigned": ("0", "65535"),
    "mediumint(8) unsigned zerofill": ("0", "42"),
    "int": ("-2147483648", "0"),
    "bigint": ("9007199254740993", "9007199254740992", "-9223372036854775808"),
    "bigint unsigned": ("18446744073709551615", "18446744073709551614"),
    "decimal(65,30)": ("0", "-1.5", "12345678901234567890123456789012345.000000000000000000000000000001"),
    "float": ("1234567", "16777215", "52.520008", "0.1", "-3.4028234e38", "1e-45", "1"),
    "float(9,3)": ("123456.789", "-0.001"),
    "double": ("0.30000000000000004", "-1.2345678901234567e-300", "-1.7976931348623157e308", "5e-324", "10"),
    "bit(1)": ("0", "1"),
    "bit(64)": ("0", "49", "18446744073709551615"),
    "year": ("0", "1901", "2155"),
    "date": ("'0000-00-00'", "'2024-00-00'", "'2024-02-31'", "'9999-12-31'"),
    "time(6)": ("'-838:59:59'", "'00:00:00.000001'"),
    "datetime(6)": ("'0000-00-00'", "'2024-03-31 02:30:00.000001'"),
    # The session is in UTC. In Berlin, the last two are the same local time.
    "timestamp(3)": (
        "0",
        "'1970-01-01 00:00:01'",
        "'2038-01-19 03:14:07.999'",
        "'2024-10-27 00:30'",
        "'2024-10-27 01:30'",
    ),
    "binary(6)": _BYTES,
    "varbinary(20)": _BYTES,
    "char(20) CHARSET utf8mb4": _UNICODE,
    "varchar(20) CHARSET utf8mb4 COLLATE utf8mb4_bin": _UNICODE,
    "varchar(20) CHARSET utf8": (*_TEXTS, "'é'"),
    "varchar(20) CHARSET latin1": _in("latin1", "E9", "81", "C3A9"),
    "varchar(20) CHARSET sjis": _in("sjis", "F040", "8740", "815F", "82A0", "955C"),
    "varchar(20) CHARSET cp932": _in("cp932", "ED40", "8790"),
    "char(20) CHARSET gbk": _in("gbk", "AAA1", "A140", "BF5C"),
    "varchar(20) CHARSET big5": _in("big5", "C8A1"),
    "varchar(20) CHARSET ujis": _in("ujis", "ADA1"),
    "varchar(20) CHARSET cp1250": _in("cp1250", "81", "8A"),
    "varchar(20) CHARSET ucs2": _in("ucs2", "D800", "2700"),
    "varchar(20) CHARSET utf16": _UNICODE,
    "char(20) CHARSET utf32": _UNICODE,
    "enum('1','0','it''s')": ("'0'", "'1'", "'it''s'", "'wrong'"),
    "enum('','a','_number 1')": ("0", "1", "2", "3"),
    "set('a','b','2')": ("''", "'a,b'", "4"),
    "set('','a')": ("0", "1", "2", "3"),
}
"""The types that a primary key may have."""

TYPES = {
    **KEYS,
    **{f"{size}blob": _BYTES for size in ("tiny", "", "medium")},
    "longblob": (*_BYTES, "repeat(X'275C00', 100000)"),
    "tinytext CHARSET latin1": _in("latin1", "E9"),
    "text CHARSET sjis": _in("sjis", "8740", "955C"),
    "mediumtext CHARSET utf8mb4": _UNICODE,
    "longtext CHARSET utf16le": _UNICODE,
    "json": (*PLAIN_JSON, *TYPED_JSON),
    "geometry": _shapes(_POINT, _LINE),
    "point": _shapes(_POINT),
    "linestring": _shapes(_LINE),
    "polygon": _shapes(f"POLYGON{_RING}"),
    "multipoint": _shapes("MULTIPOINT((1 1),(2 2))"),
    "multilinestring": _shapes("MULTILINESTRING((0 0,1 1))"),
    "multipolygon": _shapes(f"MULTIPOLYGON({_RING})"),
    "geometrycollection": _shapes(f"GEOMETRYCOLLECTION({_POINT})"),
}


def types_of(version: str) -> dict[str, tuple[str, ...]]:
    if version == "5.7":
        return TYPES | {"json": PLAIN_JSON}
    vectors = {"vector(2)": ("STRING_TO_VECTOR('[0.1, 1234567]')",)}
    return TYPES | (vectors if version.startswith("9") else {})
