"""The programs of a PostgreSQL import: pg_dump's schema and rows for the first copy, and the dumps that it compares."""

import os
import re
import tempfile
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple

from clients.reporting import activity
from cluster.errors import CommandFailed
from cluster.imports import ID_PREFIX
from operations.importing.pipelines import Program, outputs_of, run, run_pipelines
from operations.postgres.imports.checks import SourceTable
from volume.limits import MIB

_JOBS: Final = min(4, os.cpu_count() or 1)
_LARGE_BYTES: Final = 16 * MIB
_LARGE_TABLES_MAX: Final = 200

_LIKE_PG_DUMP: Final = """SET search_path = ''; SET DateStyle = ISO; SET IntervalStyle = postgres; SET extra_float_digits = 3;
SET row_security = off; SET xmloption = content; SET synchronize_seqscans = off; SET client_encoding = 'UTF8';
DO $$ BEGIN PERFORM set_config(name, '0', false) FROM pg_settings
  WHERE name ~ '^(statement|lock|transaction|idle_in_transaction_session)_timeout$'; END $$"""
"""The settings with which both servers format and parse values alike."""

_NOT_RESTORED: Final = re.compile(
    rf"^\d+; \d+ \d+ (MATERIALIZED VIEW DATA |PUBLICATION .*{ID_PREFIX}).*".encode(), re.M
)
"""Matches the entries of an archive that refresh a view, or belong to an import's own publications."""


class ServerPrograms(NamedTuple):
    """The client programs, connected to one side of an import."""

    dump: Program
    dump_all: Program
    restore: Program
    psql: Program

    def definitions(self, *options: str) -> list[Program]:
        """Return the dumps of the schema and of the roles, with unconverted text and with times in UTC."""
        programs = (
            self.dump.with_args(
                "--schema-only", "--create", "--no-subscriptions", "--no-tablespaces", *options
            ),
            self.dump_all.with_args("--roles-only", "--no-role-passwords"),
        )
        return [
            Program([*it.args, "--encoding=SQL_ASCII"], {**it.variables, "PGTZ": "GMT"}) for it in programs
        ]


class FirstCopy(NamedTuple):
    """The copy of one snapshot. Its text stays in the database's encoding, because a conversion may lose bytes."""

    source: ServerPrograms
    target: ServerPrograms
    snapshot: str
    encoding: str

    @property
    def _dump(self) -> Program:
        return self.source.dump.with_args(f"--snapshot={self.snapshot}", f"--encoding={self.encoding}")

    @contextmanager
    def schema(self) -> Iterator[Sequence[str]]:
        """Dump the schema, and yield the arguments with which pg_restore reads it."""
        with tempfile.NamedTemporaryFile() as archive, tempfile.NamedTemporaryFile(buffering=0) as entries:
            sections = ("--section=pre-data", "--section=post-data", "--no-subscriptions")
            run(self._dump.with_args("--format=custom", *sections, f"--file={archive.name}"))
            (listed,) = outputs_of([Program([self.target.restore.args[0], "--list", archive.name], {})])
            entries.write(_NOT_RESTORED.sub(b"", listed))
            yield "--no-tablespaces", f"--use-list={entries.name}", archive.name

    def create_tables(self, schema: Sequence[str]) -> None:
        run(self.target.restore.with_args("--exit-on-error", "--section=pre-data", *schema))

    def create_indexes(self, schema: Sequence[str], *, is_repeated: bool) -> None:
        """Also create the constraints and triggers. A repetition fails for those that exist, so compare its result."""
        restore = self.target.restore.with_args("--section=post-data", f"--jobs={_JOBS}", *schema)
        if is_repeated:
            with suppress(CommandFailed):
                run(restore)
        else:
            run(restore.with_args("--exit-on-error"))

    def can_exclude(self, table: SourceTable) -> bool:
        """pg_dump reads a pattern in the dump's encoding, so it would miss some names."""
        return self.encoding == "UTF8" or table.name.isascii()

    def rows(self, tables: Sequence[SourceTable], excluded: Collection[str]) -> None:
        movable = (it for it in tables if it.columns and self.can_exclude(it) and it.name not in excluded)
        large = sorted(
            (each for each in movable if each.size_bytes >= _LARGE_BYTES),
            key=lambda it: -it.size_bytes,
        )[:_LARGE_TABLES_MAX]
        without = (f"--exclude-table-data={name}" for name in (*excluded, *(each.name for each in large)))
        # An archive, because psql would obey the meta-commands that a source can put into a script.
        others = self._dump.with_args("--section=data", "--format=custom", "--compress=0", *without)
        pipelines = [
            (others, self.target.restore.with_args("--exit-on-error")),
            *map(self._frozen_copy, large),
        ]
        with activity("copying rows") as show:
            run_pipelines(
                pipelines,
                _JOBS,
                lambda done: show(f"copying rows: {done} of {len(pipelines)} parts are done"),
            )

    def _frozen_copy(self, table: SourceTable) -> tuple[Program, Program]:
        """Return a pipeline for one table. Without FREEZE, the first scan would write every page to storage again."""
        read = (
            _LIKE_PG_DUMP,
            "BEGIN ISOLATION LEVEL REPEATABLE READ",
            f"SET TRANSACTION SNAPSHOT '{self.snapshot}'",
            f"COPY {table.name} ({table.columns}) TO STDOUT (ENCODING '{self.encoding}')",
        )
        write = (
            _LIKE_PG_DUMP,
            "BEGIN",
            f"TRUNCATE ONLY {table.name}",
            f"COPY {table.name} ({table.columns}) FROM STDIN (FREEZE, ENCODING '{self.encoding}')",
            "COMMIT",
        )
        return (
            self.source.psql.with_args(*(f"--command={each}" for each in read)),
            self.target.psql.with_args(*(f"--command={each}" for each in write)),
        )
