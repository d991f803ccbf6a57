"""Random schemas and transactions, with one bad transaction whose rows no later one touches.

Every row has a number `n`. The bad transaction touches only odd numbers, and later ones only even numbers. A row
refers only to a row of its own parity, so cascades keep to that rule.
"""

import random
from dataclasses import dataclass, field
from itertools import count

from cluster.engine import EngineName
from sixfold.testing.drivers import rows

_NAMES = ("plain", "Mixed Case", "se'lect", 'q"u`o', "a;b--", "per%s", "$undo$", "é.ü", "b\\s", "found", ":x")
_TEXTS = (
    "",
    " ",
    "NULL",
    "a ",
    "A",
    "it's",
    "back\\slash",
    "\\",
    "two\nlines\r\n",
    "\\.",
    "\t",
    "😀é",
    '"(,)"',
    "'); DROP TABLE x; --",
    "$undo$",
    "%s",
    "\x1b[2J",
    "\n\\q\n",
    "0x00",
    ":x",
)
_COMMON_TYPES = {
    "bigint": ("0", "9007199254740993", "-9223372036854775808"),
    "decimal(30,10)": ("0", "-1.5", "12345678901234567890.0123456789"),
    "double precision": ("0.1", "0.30000000000000004", "-1.2345678901234567e-300", "-1.7976931348623157e308"),
    "float4": ("0.1", "16777216", "1.2345678", "1.2345679", "-3e38"),
    "text": _TEXTS,
    "char(30)": _TEXTS,
    "json": ("null", '{"b": 1,  "a": [1.5, "it\'s\\n", null]}', '"NULL"', "[]", "12345678901234567890"),
    "date": ("2024-02-29", "1000-01-01"),
}
_TYPES = {
    EngineName.POSTGRES: {
        **_COMMON_TYPES,
        "float8": ("NaN", "-Infinity", "-0", "0", "5e-324"),
        "numeric": ("1.0", "1.00", "NaN"),
        "jsonb": _COMMON_TYPES["json"],
        "bytea": (b"", b"\0\xff'\\", b"\\x00"),
        "text[]": ("{}", '{NULL,"NULL","a,b","\\\\"}', "[0:1]={a,b}", "{{a},{b}}"),
        "timestamptz": ("2024-03-31 01:30:00.000001+05:45", "infinity", "0044-03-15 12:00+00 BC"),
        "interval": ("1 mon -2 days 00:00:01", "24:00:00", "1 day"),
        "boolean": ("t", "f"),
        "point": ("(0.1,2)",),
        "money": ("-1234.56",),
        "xml": ("<a> b</a>", "text"),
    },
    EngineName.MYSQL: {
        **_COMMON_TYPES,
        "bigint unsigned": ("18446744073709551615", "18446744073709551614"),
        "blob": (b"", b"\0\xff'\\", b"NULL"),
        "binary(4)": (b"", b"a ", b"\xff"),
        "bit(64)": (b"\xff" * 8, b"\0", b"1"),
        "varchar(30) CHARACTER SET latin1": ("é", "e", "\0"),
        "timestamp(6) NULL ON UPDATE CURRENT_TIMESTAMP(6)": ("2024-03-31 01:30:00.000001",),
        "time(3)": ("-838:59:59", "00:00:00.001"),
        "enum('1','0','it''s')": ("0", "1", "it's"),
        "set('a','b')": ("", "a,b"),
        "year": ("1901", "0000"),
        "point": (bytes.fromhex("000000000101000000000000000000f03f000000000000f03f"),),
    },
}
_SHAPES = ("key", "composite key", "unique index", "no key", "partitioned")
_ROWS = 8


@dataclass
class _Table:
    name: str
    shape: str
    columns: dict[str, str]
    parent: "_Table | None"
    numbers: list[int] = field(default_factory=list)


class RandomHistory:
    """The statements of one seed, for a schema. The same seed gives the same data in every schema."""

    def __init__(self, engine: EngineName, seed: int, schema: str) -> None:
        self._engine, self._schema, self._random = engine, schema, random.Random(seed)
        self._is_postgres = engine is EngineName.POSTGRES
        self._fresh = count(0, 2)
        self._tables: list[_Table] = []
        self.setup = [f"CREATE SCHEMA {schema}"]
        if not self._is_postgres:  # both runs get the same automatic timestamps
            self.setup.append("SET timestamp = 1700000000")
        for name in self._random.sample(_NAMES, self._random.randint(2, 4)):
            self.setup += self._create(name)
        self.setup += [self._insert(table, n % 2) for table in self._tables for n in range(_ROWS)]
        self.earlier = [self._transaction(self._random.randrange(2)) for _ in range(3)]
        first = self._tables[0]
        self.bad = [*self._transaction(1, statements=6), self._insert(first, 1)]
        self.later = [self._transaction(0) for _ in range(3)]

    def contents(self, session) -> dict[str, list[str]]:
        """Read all rows, by other means than the code under test."""
        found = {}
        for table in self._tables:
            floats = [
                f", {self._name(name)} * 1e0" for name, type in table.columns.items() if type == "float4"
            ]
            selected = "t::text" if self._is_postgres else "t.*" + "".join(floats)
            query = f"SELECT {selected} FROM {self._qualified(table)} t"
            found[table.name] = sorted(map(repr, rows(session, query)))
        return found

    def _name(self, name: str) -> str:
        quote = '"' if self._is_postgres else "`"
        return quote + name.replace(quote, quote * 2) + quote

    def _qualified(self, table: _Table) -> str:
        return f"{self._schema}.{self._name(table.name)}"

    def _literal(self, value: str | bytes | None) -> str:
        if value is None:
            return "NULL"
        if isinstance(value, bytes):
            return f"'\\x{value.hex()}'" if self._is_postgres else f"X'{value.hex()}'"
        text = value if self._is_postgres else value.replace("\\", "\\\\")
        return "'" + text.replace("'", "''") + "'"

    def _value(self, type: str) -> str:
        return self._literal(self._random.choice([None, *_TYPES[self._engine][type]]))

    def _create(self, name: str) -> list[str]:
        pick = self._random
        shape, types = pick.choice(_SHAPES), list(_TYPES[self._engine])
        parents = [each for each in self._tables if each.shape in ("key", "unique index")]
        parent = pick.choice(parents) if parents and shape != "partitioned" else None
        table = _Table(name, shape, {each: pick.choice(types) for each in pick.sample(_NAMES, 5)}, parent)
        self._tables.append(table)
        parts = ["n int NOT NULL", "label varchar(30) NOT NULL", "amount int"]
        parts += [f"{self._name(column)} {type}" for column, type in table.columns.items()]
        parts += ["doubled bigint GENERATED ALWAYS AS (amount * 2) STORED"] * pick.randrange(2)
        if parent:
            action = pick.choice(["CASCADE", "SET NULL"])
            target = f"{self._qualified(parent)} (n) ON DELETE {action} ON UPDATE CASCADE"
            parts += ["parent int", f"FOREIGN KEY (parent) REFERENCES {target}"]
        keys = {"composite key": ["PRIMARY KEY (label, n)"], "unique index": ["UNIQUE (n)"], "no key": []}
        create = f"CREATE TABLE {self._qualified(table)} ({', '.join(parts + keys.get(shape, ['PRIMARY KEY (n)']))})"
        if shape != "partitioned":
            return [create]
        if not self._is_postgres:  # MySQL cannot partition a table with a spatial column
            return [
                create if "point" in table.columns.values() else f"{create} PARTITION BY KEY (n) PARTITIONS 2"
            ]
        return [f"{create} PARTITION BY HASH (n)"] + [
            f"CREATE TABLE {self._schema}.{self._name(f'{name}{rest}')} PARTITION OF {self._qualified(table)}"
            f" FOR VALUES WITH (MODULUS 2, REMAINDER {rest})"
            for rest in (0, 1)
        ]

    def _new_number(self, table: _Table, parity: int) -> int:
        table.numbers.append(next(self._fresh) + parity)
        return table.numbers[-1]

    def _some_number(self, table: _Table, parity: int) -> int:
        return self._random.choice([each for each in table.numbers if each % 2 == parity])

    def _insert(self, table: _Table, parity: int) -> str:
        values = [str(self._new_number(table, parity)), self._literal(self._random.choice(_TEXTS)), "1"]
        values += map(self._value, table.columns.values())
        names = ["n", "label", "amount", *map(self._name, table.columns)]
        if table.parent:
            number = self._some_number(table.parent, parity)
            values.append(f"(SELECT p.n FROM {self._qualified(table.parent)} p WHERE p.n = {number})")
            names.append("parent")
        copies = self._random.randint(1, 3) if table.shape == "no key" else 1
        row = f"({', '.join(values)})"
        return f"INSERT INTO {self._qualified(table)} ({', '.join(names)}) VALUES {', '.join([row] * copies)}"

    def _transaction(self, parity: int, statements: int = 3) -> list[str]:
        return [self._statement(self._random.choice(self._tables), parity) for _ in range(statements)]

    def _statement(self, table: _Table, parity: int) -> str:
        name, one = self._qualified(table), f"n = {self._some_number(table, parity)}"
        where = self._random.choice([one, one, f"mod(n, 2) = {parity}"])
        column, type = self._random.choice(list(table.columns.items()))
        match self._random.randrange(7):
            case 0:
                return self._insert(table, parity)
            case 1:
                return f"DELETE FROM {name} WHERE {where}"
            case 2:
                return f"UPDATE {name} SET n = {self._new_number(table, parity)} WHERE {one}"
            case 3:
                return f"UPDATE {name} SET label = upper(label), amount = amount + 1 WHERE {where}"
            case 4 if table.shape == "no key":
                some = f"WHERE ctid = (SELECT min(ctid) FROM {name} WHERE {one})"
                return f"DELETE FROM {name} {some if self._is_postgres else f'WHERE {one} LIMIT 1'}"
        return f"UPDATE {name} SET {self._name(column)} = {self._value(type)} WHERE {where}"


def run_transactions(session, *transactions: list[str]) -> None:
    with session.cursor() as cursor:
        for statements in transactions:
            for statement in ("BEGIN", *statements, "COMMIT"):
                cursor.execute(statement)
