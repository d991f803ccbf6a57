"""The programs of a PostgreSQL import: pg_dump's schema and rows for the first copy, and the dumps that it compares."""

import os
import re
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, NamedTuple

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
    def schema(self) -> Iterator[None]:
        """Create the tables before the block, and their indexes, constraints and triggers after it."""
        with tempfile.NamedTemporaryFile() as archive, tempfile.NamedTemporaryFile(buffering=0) as entries:
            sections = ("--section=pre-data", "--section=post-data", "--no-subscriptions")
            run(self._dump.with_args("--format=custom", *sections, f"--file={archive.name}"))
            (listed,) = outputs_of([Program([self.target.restore.args[0], "--list", archive.name], {})])
            entries.write(_NOT_RESTORED.sub(b"", listed))
            restore = self.target.restore.with_args(
                "--exit-on-error", "--no-tablespaces", f"--use-list={entries.name}", archive.name
            )
            run(restore.with_args("--section=pre-data"))
            yield
            run(restore.with_args("--section=post-data", f"--jobs={_JOBS}"))

    def rows(self, tables: Sequence[SourceTable], excluded: Iterable[str]) -> None:
        # pg_dump reads a pattern in the dump's encoding, so it would miss some of the other names.
        movable = (it for it in tables if it.columns and (self.encoding == "UTF8" or it.name.isascii()))
        large = sorted(
            (each for each in movable if each.size_bytes >= _LARGE_BYTES),
            key=lambda it: -it.size_bytes,
        )[:_LARGE_TABLES_MAX]
        names = [*excluded, *(each.name for each in large)]
        others = self._dump.with_args("--section=data", *(f"--exclude-table-data={name}" for name in names))
        run_pipelines(
            [(others, self.target.psql.with_args("--file=-")), *map(self._frozen_copy, large)], _JOBS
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
