"""A random MySQL database for a seed: the server's settings, a schema, rows, later changes and a mistake."""

import random
from itertools import count
from typing import NamedTuple

from tests.exact.mysql_values import KEYS, types_of

DATABASE = "shop"
SESSION = "SET NAMES utf8mb4, time_zone = '+00:00', sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO'"
"""The statements expect these settings."""

_OWN_ZONE = "SET time_zone = @@global.time_zone"
"""A write in another zone corrupts an index on a local time."""

_NAMES = ("plain", "Mixed Case", "se'lect", 'q"u`o', "a;b--", "per%s", "é ü", "order", "v")
_SETTINGS = {
    "time_zone": ("+00:00", "+09:00", "-03:30", "Europe/Berlin"),
    "sql_mode": ("", "TRADITIONAL", "ANSI", "NO_BACKSLASH_ESCAPES,PAD_CHAR_TO_FULL_LENGTH"),
    "transaction_isolation": ("READ-COMMITTED", "REPEATABLE-READ", "SERIALIZABLE"),
    "event_scheduler": ("ON", "OFF"),
    "collation_server": ("latin1_swedish_ci", "utf8mb4_unicode_ci"),
    "explicit_defaults_for_timestamp": (0, 1),
    "auto_increment_increment": (1, 3),
    "div_precision_increment": (4, 9),
    "group_concat_max_len": (4, 1024),
}
_SHAPES = ("auto_increment", "typed key", "typed key", "unique index", "no key", "partitioned", "child")
TRIGGER_BODIES = (
    "INSERT INTO audit VALUES (NEW.n)",
    "INSERT INTO audit VALUES (NEW.n); DO 0",
    "BEGIN INSERT INTO audit VALUES (NEW.n); INSERT INTO audit VALUES (-NEW.n); END",
    "BEGIN\r\n  DECLARE x int; -- it's a comment\n  SET x = length('a;\r\nb'); /* ; */\n  INSERT INTO audit VALUES (x);\nEND;",
    "BEGIN IF NEW.n > 0 THEN INSERT INTO audit VALUES (twice(NEW.n)); END IF; SET @a = 'é'; END -- the end",
)


class Table(NamedTuple):
    """A generated table. Its column `n` numbers the rows."""

    name: str
    shape: str
    columns: dict[str, str]


def quoted(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"


class Database:
    """The statements of one seed. Together, its tables have every type."""

    def __init__(self, seed: int, version: str = "8.4", tables: int = 5) -> None:
        self._random, self._types, self._is_old = random.Random(seed), types_of(version), version == "5.7"
        self._numbers = count()
        self.settings = {name: self._random.choice(values) for name, values in _SETTINGS.items()}
        self.create = (
            f"CREATE DATABASE {DATABASE} {self._random.choice(['', 'CHARSET utf8mb4', 'CHARSET sjis'])}"
        )
        self.tables: list[Table] = []
        self.setup = [
            "CREATE TABLE audit (n int)",
            "CREATE TABLE parents (id int PRIMARY KEY)",
            "INSERT INTO parents VALUES (0), (1), (2)",
            "CREATE FUNCTION twice(\n  x int -- (\n) RETURNS varchar(20) CHARSET utf8mb4 DETERMINISTIC RETURN 2 * x",
        ]
        types = self._random.sample(sorted(self._types), len(self._types))
        for at, name in enumerate(self._random.sample(_NAMES, tables)):
            self.setup += self._table(name, types[at::tables])
        self.setup += [*self._days(), *self._objects("early")]
        self.changes = [*self._objects("late"), *self._changes()]
        """What an application does while an import follows."""
        self.mistake = [self._mistake(each) for each in self.tables]
        self.mistake += ["DELETE FROM parents WHERE id = 1", _OWN_ZONE, "DELETE FROM days"]

    def _table(self, name: str, types: list[str]) -> list[str]:
        shape, columns = self._random.choice(_SHAPES), {f"c{at}": each for at, each in enumerate(types)}
        if shape == "partitioned" and any(self._types[it][0].startswith("ST_") for it in types):
            shape = "no key"
        parts = ["n int NOT NULL" + " AUTO_INCREMENT" * (shape == "auto_increment")]
        parts += [f"{column} {type} NULL" for column, type in columns.items()]
        parts += self._random.sample(self._extras(), 3)
        if shape == "typed key":
            columns["k"] = self._random.choice(sorted(KEYS))
            parts += [
                f"k {columns['k']} NOT NULL",
                self._random.choice(["PRIMARY KEY (k)", "PRIMARY KEY (k, n)"]),
            ]
        elif shape == "child":
            action = self._random.choice(["CASCADE", "SET NULL"])
            parts += [
                "parent int DEFAULT 1",
                f"FOREIGN KEY (parent) REFERENCES parents (id) ON DELETE {action}",
            ]
        elif shape != "no key":
            parts.append("UNIQUE (n)" if shape == "unique index" else "PRIMARY KEY (n)")
        options = self._random.choice(
            ["", "CHARSET utf8mb4", "ROW_FORMAT=DYNAMIC COMMENT 'it''s; CHARSET=utf8mb4'"]
        )
        options += (
            " PARTITION BY RANGE (n) (PARTITION a VALUES LESS THAN (9), PARTITION b VALUES LESS THAN MAXVALUE)"
            * (shape == "partitioned")
        )
        self.tables.append(table := Table(name, shape, columns))
        rows = max(len(self._types[each]) for each in columns.values())
        inserts = [self._insert(table, at) for at in range(rows)]
        return [f"CREATE TABLE {quoted(name)} ({', '.join(parts)}) {options}", *inserts]

    def _extras(self) -> list[str]:
        extras = [
            "changed timestamp(6) NOT NULL DEFAULT '2024-01-01 12:00' ON UPDATE CURRENT_TIMESTAMP(6)",
            "ratio float DEFAULT 1234567",
            "label varchar(9) CHARSET utf8mb4 DEFAULT 'é''\\\\' COMMENT 'a\\nb'",
            "doubled bigint AS (m * 2) VIRTUAL, m int DEFAULT 7",
            "spelled char(9) AS (cast(y AS char CHARSET utf8mb4)) STORED, y int DEFAULT 3",
            "ratio2 double AS (1 / z) STORED, z int DEFAULT 0",
        ]
        newer = ["hidden int DEFAULT 5 INVISIBLE", "q int DEFAULT (1 + 1), CHECK (q > 0), KEY ((q + 1))"]
        return extras if self._is_old else extras + newer

    def _insert(self, table: Table, at: int) -> str:
        """Row number `at` has each type's value of that number. IGNORE skips a key that is in use."""
        values = {"n": str(next(self._numbers))}
        for column, type in table.columns.items():
            choices = [*self._types[type], *["NULL"] * (column != "k")]
            values[column] = choices[at % len(choices)]
        return f"INSERT IGNORE INTO {quoted(table.name)} ({', '.join(values)}) VALUES ({', '.join(values.values())})"

    def _days(self) -> list[str]:
        """A table whose columns and indexes depend on the server's time zone."""
        index = "" if self._is_old else ", KEY ((hour(at)))"
        times = ("1704063600", "1704070800", "1729989000", "1729992600")
        return [
            "CREATE TABLE days (n int PRIMARY KEY, at timestamp NULL, day date AS (date(at)) STORED,"
            f" hour int AS (hour(at)) VIRTUAL, KEY (hour){index})",
            "CREATE TEMPORARY TABLE times (n int, at timestamp NULL)",
            f"INSERT INTO times VALUES {', '.join(f'({it}, from_unixtime({it}))' for it in times)}",
            _OWN_ZONE,
            "INSERT INTO days (n, at) SELECT * FROM times",
            SESSION,
        ]

    def _objects(self, prefix: str) -> list[str]:
        table, body = quoted(self._random.choice(self.tables).name), self._random.choice(TRIGGER_BODIES)
        status = self._random.choice(["ENABLE", "DISABLE"])
        return [
            f"CREATE TABLE {prefix}_orders (n int PRIMARY KEY AUTO_INCREMENT, note text)",
            f"CREATE TRIGGER {prefix}_b AFTER INSERT ON {prefix}_orders FOR EACH ROW {body}",
            f"CREATE TRIGGER {prefix}_a AFTER INSERT ON {prefix}_orders FOR EACH ROW PRECEDES {prefix}_b SET @a = 1",
            f"INSERT INTO {prefix}_orders VALUES (0, 'zero'), (5, 'five'), (9, 'gone')",
            f"DELETE FROM {prefix}_orders WHERE n = 9",
            f"CREATE VIEW {prefix}_view AS SELECT twice(n) AS m, 'é' AS e FROM {table} WHERE n > 1",
            f"SET sql_mode = '{self._random.choice(['', 'ANSI', 'NO_BACKSLASH_ESCAPES'])}'",
            f"CREATE PROCEDURE {prefix}_call(\na char(2) charset utf8mb4\n) BEGIN\n-- why\nSELECT 'a' || a; DO 0; END",
            f"CREATE EVENT {prefix}_event ON SCHEDULE EVERY 1 YEAR STARTS '2037-01-01' {status}"
            " DO BEGIN DELETE FROM audit; DO 0; END; DO 0",
            SESSION,
        ]

    def _changes(self) -> list[str]:
        changes = [self._insert(each, self._random.randrange(30)) for each in self.tables]
        changes += [self._update(each) for each in self.tables]
        xa = ["XA START 'x'", "INSERT INTO late_orders VALUES (20, 'xa')", "XA END 'x'", "XA PREPARE 'x'"]
        changes += [*xa, self._random.choice(["XA COMMIT 'x'", "XA ROLLBACK 'x'"])]
        changes += ["CREATE DATABASE IF NOT EXISTS other", "CREATE TABLE IF NOT EXISTS other.t (n int)"]
        changes += [
            "XA START 'y'",
            "INSERT INTO other.t VALUES (1)",
            "XA END 'y'",
            "XA PREPARE 'y'",
            "XA COMMIT 'y'",
        ]
        changes += [
            "ALTER TABLE early_orders ADD added varchar(9) CHARSET utf8mb4 DEFAULT 'x', ADD KEY (added)"
        ]
        return [*changes, "BEGIN", "INSERT INTO early_orders (note) VALUES ('undone')", "ROLLBACK"]

    def _update(self, table: Table) -> str:
        chosen = self._random.sample(sorted(table.columns), len(table.columns) // 2)
        values = ", ".join(f"{it} = {self._random.choice(self._types[table.columns[it]])}" for it in chosen)
        return f"UPDATE IGNORE {quoted(table.name)} SET {values} WHERE n % 3 = {self._random.randrange(3)}"

    def _mistake(self, table: Table) -> str:
        name = quoted(table.name)
        return self._random.choice([f"DELETE FROM {name}", self._update(table), self._insert(table, 1)])
