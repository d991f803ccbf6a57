"""The console's table browser: lists databases and tables, and reads a table a page at a time.

The statements run as a superuser. So the browser leaves out views and foreign tables, whose definitions could run
their owner's functions.
"""

import time
from typing import Any, Final, NamedTuple

from api.console.identity import find_cluster
from api.console.sql import run_script
from api.control_client import ControlClient
from api.errors import invalid
from cluster.engine import EngineName

PAGE_ROWS: Final = 50


class _Dialect(NamedTuple):
    """An engine's SQL for the browser."""

    quote: str
    text: str
    """A string literal, from its UTF-8 bytes in hexadecimal."""
    setup: str
    databases: str
    """Selects the name, and whether it is the current database."""
    tables: str
    """Selects the schema, the name, the estimated number of rows, and the size in bytes."""
    columns: str
    """Selects the name, the type, and the position in the primary key, for the literals {schema} and {table}."""


_POSTGRES: Final = _Dialect(
    '"',
    "convert_from(decode('{}', 'hex'), 'UTF8')",
    "SET lock_timeout = '5s'",
    "SELECT datname, (datname = current_database())::int FROM pg_database"
    " WHERE datallowconn AND NOT datistemplate ORDER BY 1",
    """SELECT nspname, relname, nullif(reltuples, -1)::bigint, nullif(relpages, 0) * 8192::bigint
         FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
        WHERE relkind IN ('r', 'p', 'm') AND nspname !~ '^(pg_|information_schema$)' ORDER BY 1, 2""",
    """SELECT attname, format_type(atttypid, atttypmod), array_position(conkey, attnum)
         FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
         JOIN pg_attribute ON attrelid = pg_class.oid AND attnum > 0 AND NOT attisdropped
         LEFT JOIN pg_constraint ON conrelid = pg_class.oid AND contype = 'p'
        WHERE relkind IN ('r', 'p', 'm') AND nspname = {schema} AND relname = {table} ORDER BY attnum""",
)

_MYSQL: Final = _Dialect(
    "`",
    "_utf8mb3 x'{}'",
    "SET lock_wait_timeout = 5",
    "SELECT schema_name, schema_name <=> database() FROM information_schema.schemata"
    " WHERE schema_name NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys') ORDER BY 1",
    """SELECT table_schema, table_name, table_rows, data_length FROM information_schema.tables
        WHERE table_schema = database() AND table_type = 'BASE TABLE' ORDER BY 2""",
    """SELECT c.column_name, c.column_type, k.seq_in_index
         FROM information_schema.tables AS t JOIN information_schema.columns AS c USING (table_schema, table_name)
         LEFT JOIN information_schema.statistics AS k ON k.table_schema = {schema} AND k.table_name = {table}
          AND k.index_name = 'PRIMARY' AND k.column_name = c.column_name
        WHERE t.table_type = 'BASE TABLE' AND t.table_schema = {schema} AND t.table_name = {table}
        ORDER BY c.ordinal_position""",
)


async def list_tables(control: ControlClient, *, cluster: str, database: str = "") -> dict[str, Any]:
    """List the databases, and the tables of one. An empty name stands for the database of `sixfold sql`."""
    dialect = await _dialect_of(control, cluster)
    script = f"{dialect.setup}; {dialect.databases}; {dialect.tables}"
    *_, databases, tables = await _results(control, cluster, database, script)
    return {
        "databases": [name for name, _ in databases["rows"]],
        "database": next((name for name, is_current in databases["rows"] if is_current == "1"), database),
        "tables": [
            {"schema": schema, "name": name, "rows": rows and int(rows), "bytes": size and int(size)}
            for schema, name, rows, size in tables["rows"]
        ],
        "count": tables["count"],
    }


async def read_table(
    control: ControlClient, *, cluster: str, database: str, schema: str, table: str, offset: int = 0
) -> dict[str, Any]:
    """Return a table's columns, and one page of its rows in the order of its primary key."""
    dialect = await _dialect_of(control, cluster)
    names = {"schema": schema, "table": table}
    query = dialect.columns.format(
        **{key: dialect.text.format(it.encode().hex()) for key, it in names.items()}
    )
    columns = (await _results(control, cluster, database, f"{dialect.setup}; {query}"))[-1]["rows"]
    if not columns:
        raise invalid(f"{database} has no table {schema}.{table} with columns.")

    def quoted(*names: str) -> list[str]:
        return [dialect.quote + it.replace(dialect.quote, 2 * dialect.quote) + dialect.quote for it in names]

    key = [name for _, name in sorted((int(position), name) for name, _, position in columns if position)]
    query = (
        f"SELECT {', '.join(quoted(*(name for name, _, _ in columns)))} FROM {'.'.join(quoted(schema, table))}"
        f"{' ORDER BY ' * bool(key)}{', '.join(quoted(*key))} LIMIT {PAGE_ROWS + 1} OFFSET {offset:d}"
    )
    page = (await _results(control, cluster, database, f"{dialect.setup}; {query}"))[-1]
    rows = page["rows"][:PAGE_ROWS]
    return {
        "columns": [{"name": name, "type": type, "is_key": name in key} for name, type, _ in columns],
        "rows": rows,
        "has_more": page["count"] > len(rows),
        "read_s": time.time(),
    }


async def _dialect_of(control: ControlClient, cluster: str) -> _Dialect:
    return _MYSQL if find_cluster(await control.describe(), cluster).engine == EngineName.MYSQL else _POSTGRES


async def _results(control: ControlClient, cluster: str, database: str, script: str) -> list[dict[str, Any]]:
    answer = await run_script(control, cluster, script, "", database, is_own=True)
    if answer["error"]:
        raise invalid(answer["error"])
    return list(answer["results"])
