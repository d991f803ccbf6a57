"""Generates a PostgreSQL database from a seed: its settings, schema, rights and rows, and later changes.

    workload = Workload(seed)
    workload.create(server)                       # `server` is a superuser's connection string
    workload.run(server, workload.changes(20))

Each table has a column `n` that numbers its rows, and by which the changes choose rows.
"""

import random
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import count
from typing import Final

import psycopg

from tests.exact import postgres_values as values

_NAMES: Final = ("plain", "Mixed Case", "se'lect", 'q"u*o', "a;b--", "per%s", "$undo$", "é.ü", "b\\s", ":x")
_ENCODINGS: Final = ("UTF8", "UTF8", "UTF8", "LATIN1", *values.RAW_TEXTS)
_SETTINGS: Final = (
    "DateStyle = 'SQL, DMY'",
    "IntervalStyle = sql_standard",
    "extra_float_digits = -3",
    "array_nulls = off",
    "bytea_output = escape",
    "standard_conforming_strings = off",
    "xmloption = document",
    "default_transaction_isolation = serializable",
    "quote_all_identifiers = on",
    "transform_null_equals = on",
)
_SESSION: Final = (
    "SET IntervalStyle = postgres; SET array_nulls = on; SET standard_conforming_strings = on;"
    " SET xmloption = content; SET client_min_messages = error"
)
_SHAPES: Final = (
    "serial",
    "identity",
    "descending",
    "shared",
    "typed",
    "keyless",
    "partitioned",
    "inherited",
)

# The functions are as careless as those of real applications: they depend on the search path and the time zone.
_COMMON: Final = """
CREATE SCHEMA "other schema";
CREATE SEQUENCE shared_numbers;
CREATE TABLE audit (id bigserial PRIMARY KEY, event text);
CREATE FUNCTION audited() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN INSERT INTO audit (event) VALUES (TG_OP); RETURN NULL; END';
CREATE FUNCTION lowest() RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 0';
CREATE FUNCTION is_valid(n int) RETURNS bool LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN n >= lowest(); END';
CREATE FUNCTION local_hour(n int) RETURNS int LANGUAGE sql IMMUTABLE
    AS 'SELECT extract(hour FROM to_timestamp(n))::int'
"""


def name(*parts: str) -> str:
    return ".".join('"' + each.replace('"', '""') + '"' for each in parts)


def text(value: str) -> str:
    return "'" + value.replace("'", "''") + "'"


@dataclass
class Table:
    """A generated table, with its partitions or the tables that inherit from it."""

    schema: str
    name: str
    shape: str
    columns: dict[str, str] = field(default_factory=dict)
    """The types of the columns that get random values."""
    computed: dict[str, str] = field(default_factory=dict)
    """The expressions that fill other columns. `{n}` stands for the row's number."""
    children: list[str] = field(default_factory=list)
    parent: "Table | None" = None
    """The table that its foreign key refers to."""

    @property
    def sql(self) -> str:
        return name(self.schema, self.name)

    def beside(self, suffix: str) -> str:
        return name(self.schema, f"{self.name} {suffix}")


class Workload:
    """The statements of one seed. They run on PostgreSQL 14 and later."""

    def __init__(self, seed: int, *, upgradable: bool = False, encoding: str = "") -> None:
        self._random = rng = random.Random(seed)
        self._numbers = count(1)
        self.database = f"exact{seed}"
        self.encoding = encoding or rng.choice(_ENCODINGS)
        self.roles = [f"{self.database} {each}" for each in ("owner", "reader", "analyst")]
        self._owner, self._reader, self._analyst = map(name, self.roles)
        self._types = values.BUILT_IN | values.USER_DEFINED | ({} if upgradable else values.NOT_UPGRADABLE)
        self._unused_types = rng.sample(sorted(self._types), len(self._types))
        self.tables: list[Table] = []
        self.searches: list[str] = []
        """Queries that can use an index on text."""
        self.setup = [values.USER_TYPES, _COMMON, *self._rights_of_database()]
        for shape in rng.sample(_SHAPES, len(_SHAPES)):
            self._add_table(shape)
        self.setup += self._settings()

    def create(self, server: str) -> None:
        """Create the roles and the database, and fill it."""
        with psycopg.connect(server, autocommit=True) as session:
            options = ""
            if self.encoding != "UTF8":
                provider = " LOCALE_PROVIDER libc" * (session.info.server_version >= 150000)
                options = f" TEMPLATE template0 ENCODING {text(self.encoding)} LOCALE 'C'{provider}"
            session.execute(f"CREATE DATABASE {self.database}{options}")
            session.execute("; ".join(f"CREATE ROLE {name(each)}" for each in self.roles))
        self.run(server, self.setup)

    def run(self, server: str, statements: Iterable[str]) -> None:
        with psycopg.connect(
            server, dbname=self.database, client_encoding="UTF8", autocommit=True
        ) as session:
            session.execute(_SESSION)
            for each in statements:
                session.execute(each)

    def drop(self, server: str) -> None:
        with psycopg.connect(server, autocommit=True) as session:
            session.execute(f"DROP DATABASE IF EXISTS {self.database} WITH (FORCE)")
            session.execute(f"DROP ROLE IF EXISTS {', '.join(map(name, self.roles))}")

    def changes(self, number: int) -> list[str]:
        """Return statements that an application might run."""
        kinds = (self._insert, self._insert, self._update, self._update, self._delete)
        return [self._random.choice(kinds)(self._random.choice(self.tables)) for _ in range(number)]

    def mistake(self) -> list[str]:
        """Return statements that destroy rows and rewind sequences, but leave the schema alone."""
        statements = self.changes(12)
        for table in self._random.sample(self.tables, 3):
            restart = " RESTART IDENTITY" * self._often()
            statements.append(f"TRUNCATE {table.sql}{restart} CASCADE")
            statements += [self._insert(table) for _ in range(self._random.choice((0, 1, 3)))]
        statements += [f"DELETE FROM {each.sql}" for each in self._random.sample(self.tables, 2)]
        if self._often():
            statements.append("SELECT setval('shared_numbers', 1)")
        return statements

    def _often(self) -> bool:
        return self._random.random() < 0.7

    def _some(self, *choices: str) -> list[str]:
        return [each for each in choices if self._random.random() < 0.4]

    def _rights_of_database(self) -> list[str]:
        zone = text(self._random.choice(("UTC", "Asia/Kathmandu", "Europe/Berlin")))
        return [
            f"ALTER DATABASE {self.database} SET TimeZone = {zone}; SET TimeZone = {zone}",
            f'GRANT USAGE ON SCHEMA "other schema" TO {self._owner}, {self._reader}',
            f"GRANT ALL ON audit, audit_id_seq TO {self._owner}",
            f"ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO {self._analyst}",
            "CREATE PUBLICATION warehouse WITH (publish = 'insert')",
            *self._some(
                f"ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT USAGE ON SEQUENCES TO {self._analyst}",
                f"REVOKE CONNECT ON DATABASE {self.database} FROM PUBLIC",
                f"ALTER DATABASE {self.database} CONNECTION LIMIT 50",
                f"ALTER ROLE {self._reader} LOGIN CONNECTION LIMIT 3 VALID UNTIL '2040-01-01 00:00+00'",
                f"ALTER ROLE {self._reader} SET default_transaction_read_only = on",
                f"ALTER ROLE {self._analyst} IN DATABASE {self.database} SET work_mem = '5MB'",
                f"GRANT {self._reader} TO {self._owner} WITH ADMIN OPTION",
            ),
        ]

    def _settings(self) -> list[str]:
        return [f"ALTER DATABASE {self.database} SET {each}" for each in self._some(*_SETTINGS)]

    def _add_table(self, shape: str) -> None:
        rng = self._random
        schema = rng.choice(("public", "public", "other schema"))
        table = Table(schema, f"{rng.choice(_NAMES)}{len(self.tables)}", shape, {"words": "text"})
        # The tables of one seed use every type.
        for _ in range(-(-len(self._unused_types) // (len(_SHAPES) - len(self.tables)))):
            type = self._unused_types.pop()
            is_array = rng.random() < 0.2 and not type.endswith("]")
            table.columns[f"{rng.choice(_NAMES)}{len(table.columns)}"] = type + " ARRAY" * is_array
        parts = ["n int NOT NULL", *self._key(table), *(f"{name(c)} {t}" for c, t in table.columns.items())]
        parts += self._some(
            "CHECK (is_valid(n))",
            "twice bigint GENERATED ALWAYS AS (2 * n) STORED",
            "hour int GENERATED ALWAYS AS (local_hour(n)) STORED",
        )
        parents = [each for each in self.tables if each.shape in ("serial", "identity")]
        if parents and self._often():
            table.parent = rng.choice(parents)
            action = rng.choice(("CASCADE", "SET NULL"))
            parts.append(f"parent int REFERENCES {table.parent.sql} ON DELETE {action}")
            table.computed["parent"] = f"(SELECT max(id) FROM {table.parent.sql} WHERE n % 3 = {{n}} % 3)"
        if has_files := rng.random() < 0.3:
            parts.append("file lo")
            table.computed["file"] = (
                "lo_from_bytea(100000 + {n}, decode(repeat('00ff5c', 97 * {n} % 2000), 'hex'))"
            )
        ending = " PARTITION BY RANGE (n)" * (shape == "partitioned")
        self.setup += [f"CREATE TABLE {table.sql} ({', '.join(parts)}){ending}", *self._children(table)]
        if has_files and not table.parent:  # in a cascade, the table's owner could not unlink the file
            self.setup.append(
                f"CREATE TRIGGER files AFTER DELETE ON {table.sql} FOR EACH ROW EXECUTE FUNCTION lo_manage(file)"
            )
        self.tables.append(table)
        self.setup += [self._insert(table) for _ in range(rng.choice((2, 5, 14)))]
        self.setup += [*self._features(table), *self._rights(table)]

    def _key(self, table: Table) -> list[str]:
        if table.shape == "typed":
            type = self._random.choice(sorted(values.KEYS))
            table.computed["id"] = values.KEYS[type]
            return [f"id {type}", self._random.choice(("PRIMARY KEY (id)", "PRIMARY KEY (n, id)"))]
        return {
            "serial": ["id serial PRIMARY KEY"],
            "identity": ["id int GENERATED ALWAYS AS IDENTITY (START 100 INCREMENT 5 CACHE 3) PRIMARY KEY"],
            "descending": ["id bigint GENERATED BY DEFAULT AS IDENTITY (INCREMENT -1) PRIMARY KEY"],
            "shared": ["id text DEFAULT 'no. ' || nextval('shared_numbers') PRIMARY KEY"],
            "keyless": [],
            "partitioned": ["id serial", "PRIMARY KEY (n, id)"],
            "inherited": ["id serial PRIMARY KEY"],
        }[table.shape]

    def _children(self, table: Table) -> list[str]:
        first, second = table.beside("first"), table.beside("second")
        if table.shape == "partitioned":
            return [
                f"CREATE TABLE {first} PARTITION OF {table.sql} FOR VALUES FROM (0) TO (100)",
                f"CREATE TABLE {second} PARTITION OF {table.sql} DEFAULT",
            ]
        if table.shape == "inherited":
            table.children = [first, second]
            return [
                f"CREATE TABLE {first} (PRIMARY KEY (id)) INHERITS ({table.sql})",
                f"CREATE TABLE {second} (extra int DEFAULT 7) INHERITS ({first})",
            ]
        return []

    def _features(self, table: Table) -> list[str]:
        it, short = table.sql, lambda suffix: name(f"{table.name} {suffix}")
        for word in values.UNICODE_TEXTS[:2] if self.encoding == "UTF8" else ():
            self.searches += [
                f"SELECT n FROM {it} WHERE to_tsvector('simple', words) @@ plainto_tsquery('simple', '{word}')",
                f"SELECT n FROM {it} WHERE words LIKE '%{word}%'",
            ]
        return self._some(
            f"CREATE INDEX {short('by word')} ON {it} USING gin (to_tsvector('simple', words))",
            f"CREATE INDEX {short('by trigram')} ON {it} USING gin (words gin_trgm_ops)",
            f"CREATE INDEX {short('partial')} ON {it} (n DESC) WHERE n > 5",
            f"CREATE STATISTICS {table.beside('statistics')} ON n, words FROM {it}",
            f"CREATE TRIGGER audited AFTER UPDATE OR DELETE ON {it} FOR EACH ROW EXECUTE FUNCTION audited()",
            f"CREATE VIEW {table.beside('view')} AS SELECT n, words FROM {it}",
            f"CREATE MATERIALIZED VIEW {table.beside('total')} AS SELECT count(*) FROM {it}",
            f"COMMENT ON TABLE {it} IS 'it''s\n\\q'; COMMENT ON COLUMN {it}.n IS 'é'",
            f"ALTER TABLE {it} ALTER words SET STORAGE EXTERNAL, ALTER n SET STATISTICS 7",
            f"ALTER TABLE {it} REPLICA IDENTITY FULL" if table.shape != "keyless" else "",
            f"ALTER PUBLICATION warehouse ADD TABLE {it}",
        )

    def _rights(self, table: Table) -> list[str]:
        it = table.sql
        return self._some(
            f"ALTER TABLE {it} OWNER TO {self._owner}",
            f"REVOKE ALL ON {it} FROM {self._analyst}",
            f"GRANT UPDATE (words) ON {it} TO {self._reader}",
            f"GRANT SELECT ON {it} TO {self._reader} WITH GRANT OPTION;"
            f" SET ROLE {self._reader}; GRANT SELECT ON {it} TO PUBLIC; RESET ROLE",
            f"ALTER TABLE {it} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;"
            f" CREATE POLICY tenant ON {it} TO {self._reader} USING (n % 2 = 0)",
        )

    def _value(self, type: str) -> str:
        rng = self._random
        if rng.random() < 0.15:
            return "NULL"
        if type.endswith(" ARRAY"):
            element = type.removesuffix(" ARRAY")
            items = (f"{self._value(element)}::{element}" for _ in range(2))
            return f"ARRAY[{', '.join(items)}]"
        if type == "text" and rng.random() < 0.5:
            if self.encoding == "UTF8":
                return text(rng.choice(values.UNICODE_TEXTS))
            return values.RAW_TEXTS.get(self.encoding, "'ÿ'")
        return text(rng.choice(self._types[type]))

    def _insert(self, table: Table) -> str:
        number = str(next(self._numbers))
        row = {"n": number} | {column: self._value(type) for column, type in table.columns.items()}
        row |= {column: each.replace("{n}", number) for column, each in table.computed.items()}
        copies = 2 if table.shape == "keyless" and "file" not in row and self._often() else 1
        rows = ", ".join([f"({', '.join(row.values())})"] * copies)
        target = self._random.choice([table.sql, *table.children])
        return f"INSERT INTO {target} ({', '.join(map(name, row))}) VALUES {rows}"

    def _update(self, table: Table) -> str:
        columns = self._random.sample(sorted(table.columns), 3)
        assigned = ", ".join(f"{name(each)} = {self._value(table.columns[each])}" for each in columns)
        return f"UPDATE {table.sql} SET {assigned} WHERE n % 2 = {self._random.randrange(2)}"

    def _delete(self, table: Table) -> str:
        return f"DELETE FROM {table.sql} WHERE n % 4 = {self._random.randrange(4)}"
