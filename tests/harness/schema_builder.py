"""A client that builds tables and indexes. An engine may write those past its log, so a crash finds other faults there."""

import random
import time
from typing import Final

from tests.harness.dialects import ERRORS, Connect, Connection, dialect_of

_TABLES: Final = 3
_ROWS: Final = [(number, number * 7 % 500) for number in range(500)]
_REST_S: Final = 1.0
"""The next statement would sync what the last one has left unsynced."""


class SchemaBuilder:
    """Rebuilds three tables in turn, and remembers which ones must be complete."""

    def __init__(self) -> None:
        self.built = 0
        self._finished: set[str] = set()
        """Tables whose last statement was acknowledged."""

    def build(self, connection: Connection, rng: random.Random) -> None:
        """Replace the oldest table, give it an index, and perhaps write all of it anew."""
        table = f"built{self.built % _TABLES}"
        self._finished.discard(table)
        connection.execute(f"DROP TABLE IF EXISTS {table}")
        kind = rng.choice(dialect_of(connection).TABLE_KINDS)
        connection.execute(f"CREATE TABLE {table} (id bigint PRIMARY KEY, tag bigint) {kind}")
        connection.execute(f"INSERT INTO {table} VALUES {', '.join(map(str, _ROWS))}")
        connection.execute(f"CREATE INDEX {table}_tag ON {table} (tag)")
        if rng.random() < 0.3:
            connection.execute(dialect_of(connection).REWRITE.format(table))
        self._finished.add(table)
        self.built += 1

    def until_cut_off(self, connect: Connect, rng: random.Random) -> None:
        """Build until the server is gone."""
        try:
            with connect() as connection:
                while True:
                    self.build(connection, rng)
                    time.sleep(_REST_S)
        except ERRORS as error:
            if not dialect_of(error).is_gone(error):
                raise

    def wrong_tables(self, connection: Connection) -> list[str]:
        """The finished tables with wrong rows. The engine's own checker covers the indexes."""
        return [
            f"{table} lacks rows, or has others"
            for table in sorted(self._finished)
            if connection.execute(f"SELECT * FROM {table} ORDER BY id").fetchall() != _ROWS
        ]
