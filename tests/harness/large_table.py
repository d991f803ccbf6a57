"""A table that is several times as large as the engine's smallest buffers, and a client that rewrites random rows of it."""

import random
from typing import Final

from tests.harness.dialects import ERRORS, Connect, Connection, dialect_of

_ROWS: Final = 24_000
_BATCH: Final = 1_000
_ROWS_A_COMMIT: Final = 8


class LargeTable:
    """Remembers the version of each row that was acknowledged."""

    def __init__(self, rows: int = _ROWS) -> None:
        self._rows = rows
        self.commits = 0
        self._versions = [0] * self._rows
        self._in_doubt: list[int] = []

    def set_up(self, connection: Connection) -> None:
        connection.execute("CREATE TABLE large (id bigint PRIMARY KEY, version bigint, filler text)")
        for first in range(0, self._rows, _BATCH):
            rows = (f"({row}, 0, repeat('{row:05}', 180))" for row in range(first, first + _BATCH))
            connection.execute(f"INSERT INTO large VALUES {', '.join(rows)}")

    def until_cut_off(self, connect: Connect, rng: random.Random) -> None:
        """Rewrite rows until the server is gone."""
        try:
            with connect() as connection:
                while True:
                    self._in_doubt = rng.sample(range(self._rows), _ROWS_A_COMMIT)
                    connection.execute(
                        f"UPDATE large SET version = version + 1 WHERE id IN {tuple(self._in_doubt)}"
                    )
                    self._settle(1)
        except ERRORS as error:
            if not dialect_of(error).is_gone(error):
                raise

    def _settle(self, step: int) -> None:
        for row in self._in_doubt:
            self._versions[row] += step
        self._in_doubt, self.commits = [], self.commits + step

    def wrong_rows(self, connection: Connection) -> list[str]:
        """Compare every row. The last statement before the crash may have committed, but only as a whole."""
        found = [
            version for (version,) in connection.execute("SELECT version FROM large ORDER BY id").fetchall()
        ]
        if len(found) != self._rows:
            return [f"large has {len(found)} rows instead of {self._rows}"]
        self._settle(any(found[row] != self._versions[row] for row in self._in_doubt))
        wrong = [row for row in range(self._rows) if found[row] != self._versions[row]]
        return [f"{len(wrong)} rows of large have another version, first {wrong[:3]}"] if wrong else []
