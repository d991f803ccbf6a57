"""Copies one PostgreSQL table from a temporary clone into a cluster, with pg_dump and psql.

Objects get their new names in the clone, so the dump itself needs no rewriting.
"""

import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from itertools import count
from typing import Any, Final

import psycopg

from sixfold.comparison.tables import Table, TableName
from sixfold.errors import CommandFailed
from sixfold.history.engine import Server
from sixfold.postgres.connections import connect, program_words
from sixfold.postgres.table_reader import quote_name
from sixfold.postgres.undo_dialect import with_partitions

_NAME_BYTES_MAX: Final = 63

# These queries read `tree`: the table and its partitions.
_OWN_RELATIONS: Final = """
SELECT nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE c.oid IN (
    TABLE tree
    UNION SELECT indexrelid FROM pg_index WHERE indrelid IN (TABLE tree)
    UNION SELECT objid FROM pg_depend JOIN pg_sequence ON seqrelid = objid
        WHERE classid = 'pg_class'::regclass AND deptype IN ('a', 'i') AND refobjid IN (TABLE tree)
) ORDER BY 1, 2
"""
_DUMPED: Final = """
SELECT nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid IN (TABLE tree)
"""
_DETACHING: Final = """
SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname)
FROM pg_constraint WHERE contype = 'f' AND conparentid = 0 AND conrelid IN (TABLE tree)
UNION ALL
SELECT format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass)
FROM pg_trigger WHERE NOT tgisinternal AND tgparentid = 0 AND tgrelid IN (TABLE tree)
UNION ALL
SELECT format('DROP RULE %I ON %s', rulename, ev_class::regclass) FROM pg_rewrite WHERE ev_class IN (TABLE tree)
UNION ALL
SELECT format('ALTER TABLE %s NO INHERIT %s', inhrelid::regclass, inhparent::regclass)
FROM pg_inherits WHERE inhrelid IN (TABLE tree) AND inhparent NOT IN (TABLE tree)
"""
_DEPENDENTS: Final = """
SELECT format('the foreign key %I of %s', conname, conrelid::regclass) FROM pg_constraint
WHERE contype = 'f' AND conparentid = 0 AND confrelid IN (TABLE tree) AND conrelid NOT IN (TABLE tree)
UNION
SELECT format('the view %s', ev_class::regclass) FROM pg_depend JOIN pg_rewrite r ON r.oid = objid
WHERE classid = 'pg_rewrite'::regclass AND refobjid IN (TABLE tree) AND ev_class NOT IN (TABLE tree)
ORDER BY 1
"""
_ALL_RELATIONS: Final = "SELECT nspname, relname FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace"


def restore_table(
    clone: Server, live: Server, table: Table, name: TableName, notify: Callable[[str], None]
) -> None:
    if len(name.name.encode()) > _NAME_BYTES_MAX:
        raise CommandFailed(
            f"PostgreSQL allows at most {_NAME_BYTES_MAX} bytes in a name: choose a shorter one"
        )
    with closing(connect(live)) as connection:
        taken = set(map(TableName._make, connection.execute(_ALL_RELATIONS)))
    with closing(connect(clone)) as connection:
        # The replica role keeps event triggers from firing.
        connection.execute(
            "SET search_path = pg_catalog; SET default_transaction_read_only = off;"
            " SET session_replication_role = replica"
        )
        dependents = [each for (each,) in connection.execute(with_partitions(table.name, _DEPENDENTS))]
        if name != table.name:
            for (statement,) in connection.execute(with_partitions(table.name, _DETACHING)).fetchall():
                connection.execute(statement)
        _rename(connection, table.name, name, taken)
        dumped = connection.execute(with_partitions(name, _DUMPED)).fetchall()
    _pipe(clone, live, [quote_name(*each) for each in dumped])
    if dependents and name == table.name:
        notify(f"not restored, because they belong to other objects: {', '.join(dependents)}")


def _rename(
    connection: psycopg.Connection[Any], old: TableName, new: TableName, taken: set[TableName]
) -> None:
    """Rename the table, and those of its partitions, indexes and sequences whose names are taken."""
    present = set(map(TableName._make, connection.execute(_ALL_RELATIONS)))

    def rename(relation: TableName, names: Iterator[str]) -> None:
        free = next(
            it for name in names if (it := relation._replace(name=name)) not in present and it not in taken
        )
        connection.execute(f"ALTER TABLE {quote_name(*relation)} RENAME TO {quote_name(free.name)}")
        present.add(free)

    if new != old:
        if new in present:  # the cluster has dropped that object since
            rename(new, _numbered(new.name))
        connection.execute(f"ALTER TABLE {quote_name(*old)} RENAME TO {quote_name(new.name)}")
        present.add(new)
    for each in map(TableName._make, connection.execute(with_partitions(new, _OWN_RELATIONS)).fetchall()):
        if each != new and (each in taken or new != old):
            rename(each, _numbered(f"{new.name}_{each.name.removeprefix(f'{old.name}_')}"))


def _numbered(name: str) -> Iterator[str]:
    """Yield the name, then variants of it, all within PostgreSQL's limit."""
    for number in count():
        suffix = str(number or "")
        yield name.encode()[: _NAME_BYTES_MAX - len(suffix)].decode(errors="ignore") + suffix


def _pipe(clone: Server, live: Server, tables: list[str]) -> None:
    """Load the dump in one transaction. It commits only after pg_dump has succeeded, never at the end of input."""
    dump = [*program_words("pg_dump", clone), "--encoding=UTF8", *(f"--table={each}" for each in tables)]
    live = live._replace(bindir=clone.bindir)  # psql must know the commands of that pg_dump
    load = [*program_words("psql", live), "--no-psqlrc", "--quiet", "--variable=ON_ERROR_STOP=1", "--file=-"]
    with subprocess.Popen(load, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, bufsize=0) as psql:
        assert psql.stdin is not None
        is_dumped = False
        with suppress(BrokenPipeError):
            psql.stdin.write(b"BEGIN;\n")
            if is_dumped := subprocess.run(dump, stdout=psql.stdin).returncode == 0:
                psql.stdin.write(b"".join(f"ANALYZE {each};\n".encode() for each in tables) + b"COMMIT;\n")
    if psql.returncode != 0 or not is_dumped:
        raise CommandFailed(
            "the table was not restored; the error is above. With --as, it is restored without its foreign keys"
            " and triggers"
        )
