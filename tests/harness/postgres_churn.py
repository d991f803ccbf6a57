"""A PostgreSQL client that uses what recovery finds hardest: VACUUM, TRUNCATE, unlogged tables and prepared transactions."""

import random

import psycopg

from tests.harness.dialects import Connect, Connection, dialect_of

SETTING = "max_prepared_transactions=20"

_PREPARED_MAX = 10
_STATEMENTS = (
    "INSERT INTO churn SELECT g, repeat('c', 300) FROM generate_series(1, 2000) g",
    "DELETE FROM churn WHERE id > 200",
    "VACUUM churn",
    "VACUUM FULL churn",
    "TRUNCATE churn",
    "INSERT INTO churn_unlogged SELECT generate_series(1, 2000)",
    "TRUNCATE churn_unlogged",
)


class Churn:
    """Remembers the transactions whose PREPARE was acknowledged."""

    def __init__(self) -> None:
        self.prepared: set[int] = set()
        self._last = 0

    def until_cut_off(self, connect: Connect, rng: random.Random) -> None:
        try:
            with connect() as connection:
                connection.execute("CREATE TABLE IF NOT EXISTS two_phase (id int PRIMARY KEY)")
                connection.execute("CREATE TABLE IF NOT EXISTS churn (id int, filler text)")
                connection.execute("CREATE INDEX IF NOT EXISTS churn_id ON churn (id)")
                connection.execute("CREATE UNLOGGED TABLE IF NOT EXISTS churn_unlogged (id int)")
                waiting: list[int] = []
                while True:
                    connection.execute(rng.choice(_STATEMENTS))
                    self._last += 1
                    connection.execute(
                        f"BEGIN; INSERT INTO two_phase VALUES ({self._last}); PREPARE TRANSACTION '{self._last}'"
                    )
                    self.prepared.add(self._last)
                    waiting.append(self._last)
                    if len(waiting) > rng.randrange(_PREPARED_MAX):
                        connection.execute(f"COMMIT PREPARED '{waiting.pop(rng.randrange(len(waiting)))}'")
        except psycopg.Error as error:
            if not dialect_of(error).is_gone(error):
                raise

    def wrong_rows(self, connection: Connection) -> list[str]:
        """Commit the transactions that are still prepared, and compare. This drops the table that readers cannot read."""
        connection.execute("DROP TABLE IF EXISTS churn_unlogged")
        for (name,) in connection.execute("SELECT gid FROM pg_prepared_xacts").fetchall():
            connection.execute(f"COMMIT PREPARED '{name}'")
        found = {id for (id,) in connection.execute("SELECT id FROM two_phase")} if self._last else set()
        self.prepared |= found & {self._last}  # its answer may have been lost
        wrong = sorted(found ^ self.prepared)
        return [f"prepared transactions are lost or have appeared: {wrong[:5]}"] if wrong else []
