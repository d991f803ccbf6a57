"""Copies one MySQL table from a temporary clone into a cluster.

MySQL cannot roll back a CREATE TABLE, so the rows are loaded into a staging table, which is renamed at the end.
mysqldump is not used, because it rounds FLOAT values.
"""

import hashlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final

import pymysql

from sixfold.comparison.tables import Table, TableName
from sixfold.errors import CommandFailed
from sixfold.history.engine import Server
from sixfold.history.undo_dialect import ForeignKey
from sixfold.mysql.connections import connect, execute
from sixfold.mysql.table_reader import SETTINGS, MysqlReader, literal, quote_name, quote_text
from sixfold.mysql.undo_dialect import MysqlUndo

_INSERT_CHARACTERS: Final = 1 << 20


def restore_table(
    clone: Server, live: Server, table: Table, name: TableName, notify: Callable[[str], None]
) -> None:
    # The name is always the same, so that a repeated command replaces what a killed one has left.
    staging = name._replace(name=f"sixfold_restore_{hashlib.sha256(str(name).encode()).hexdigest()[:8]}")
    is_copy = name != table.name
    with connect(clone) as source, connect(live) as target:
        triggers = [] if is_copy else _triggers(source, name)
        foreign_keys = MysqlUndo(MysqlReader(source)).foreign_keys()
        source.rollback()
        create = _definition(source, table.name, staging, is_copy=is_copy)
        _claim(target, name, staging)
        try:
            execute(target, create)
            for statement in _inserts(
                MysqlReader(source), table, table.name if is_copy else staging, staging
            ):
                execute(target, statement)
            for key in () if is_copy else foreign_keys:
                if key.child.table == name:
                    _check_parents(target, key, staging)
            execute(target, f"RENAME TABLE {quote_name(*staging)} TO {quote_name(*name)}")
        except BaseException:
            with suppress(pymysql.Error), connect(live) as other:
                execute(other, f"DROP TABLE IF EXISTS {quote_name(*staging)}")
            raise
        for trigger, statement in triggers:
            try:
                execute(target, statement)
            except pymysql.Error as error:
                notify(f"the trigger {trigger} was not restored: {error.args[-1]}")
        execute(target, f"ANALYZE TABLE {quote_name(*name)}")


def _query(connection: "pymysql.Connection[Any]", query: str) -> list[Any]:
    with connection.cursor() as cursor:
        cursor.execute(query)
        return list(cursor.fetchall())


def _triggers(source: "pymysql.Connection[Any]", table: TableName) -> list[tuple[str, str]]:
    """Return each trigger's name, and the statements that create it."""
    names = _query(
        source,
        "SELECT trigger_name FROM information_schema.triggers"
        f" WHERE event_object_schema = {source.escape(table.schema)}"
        f" AND event_object_table = {source.escape(table.name)} ORDER BY action_order",
    )
    found = (_query(source, f"SHOW CREATE TRIGGER {quote_name(table.schema, name)}")[0] for (name,) in names)
    return [(name, f"SET sql_mode = {quote_text(mode)}; {create}") for name, mode, create, *_ in found]


def _definition(
    source: "pymysql.Connection[Any]", table: TableName, staging: TableName, *, is_copy: bool
) -> str:
    """Return the CREATE TABLE of the staging table. LIKE omits foreign keys, and renames CHECK constraints."""
    old, new = quote_name(*table), quote_name(*staging)
    execute(source, f"DROP TABLE IF EXISTS {new}")
    execute(source, f"CREATE TABLE {new} LIKE {old}" if is_copy else f"RENAME TABLE {old} TO {new}")
    return str(_query(source, f"SHOW CREATE TABLE {new}")[0][1])


def _claim(target: "pymysql.Connection[Any]", name: TableName, staging: TableName) -> None:
    """Prepare the session, and make sure that no other command uses the staging table."""
    if _query(target, f"SELECT GET_LOCK({quote_text(staging.name)}, 0)") != [(1,)]:
        raise CommandFailed(f"another command is restoring {name}: wait until it has finished")
    execute(target, "; ".join(f"SET {each}" for each in (*SETTINGS, "foreign_key_checks = 0")))
    execute(target, f"USE {quote_name(name.schema)}; DROP TABLE IF EXISTS {quote_name(*staging)}")


def _inserts(reader: MysqlReader, table: Table, source: TableName, staging: TableName) -> Iterator[str]:
    columns = [each for each in table.columns if not each.generated]
    head = (
        f"INSERT INTO {quote_name(*staging)} ({', '.join(quote_name(each.name) for each in columns)}) VALUES "
    )
    rows, characters = [], 0
    for values in reader.values(source, columns):
        rows.append(f"({','.join(map(literal, columns, values))})")
        characters += len(rows[-1])
        if characters >= _INSERT_CHARACTERS:
            yield head + ",".join(rows)
            rows, characters = [], 0
    if rows:
        yield head + ",".join(rows)


def _check_parents(target: "pymysql.Connection[Any]", key: ForeignKey, staging: TableName) -> None:
    """Verify a foreign key. It was not enforced during the load, because a row may refer to a later one."""
    parent = staging if key.parent.table == key.child.table else key.parent.table
    pairs = list(zip(map(quote_name, key.child.columns), map(quote_name, key.parent.columns), strict=True))
    orphans = (
        f"SELECT 1 FROM {quote_name(*staging)} c WHERE {' AND '.join(f'c.{it} IS NOT NULL' for it, _ in pairs)}"
        f" AND NOT EXISTS (SELECT 1 FROM {quote_name(*parent)} p"
        f" WHERE {' AND '.join(f'c.{own} = p.{other}' for own, other in pairs)}) LIMIT 1"
    )
    if _query(target, orphans):
        raise CommandFailed(
            f"rows of {key.child.table} refer to missing rows of {key.parent.table} (foreign key {key.name})."
            " With --as, the table is restored without its foreign keys and triggers"
        )
