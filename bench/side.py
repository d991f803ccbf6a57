"""What the two databases have in common while they run."""

from typing import Final, Protocol

from db_instance.engines.programs import POSTGRES

PROGRAMS: Final = (POSTGRES.installed / "bin").resolve()
"""PostgreSQL's programs, the same for both databases and for the client."""

HOST: Final = "127.0.0.1"


class Side(Protocol):
    """One of the databases that are compared."""

    @property
    def name(self) -> str: ...

    @property
    def dsn(self) -> str: ...

    def pids(self) -> list[int]:
        """The processes whose trees are this database."""
        ...

    def log_bytes(self) -> float:
        """Redo that one copy has received since it was made."""
        ...


def dsn_of(port: int, user: str, database: str) -> str:
    return f"host={HOST} port={port} user={user} dbname={database} connect_timeout=5"
