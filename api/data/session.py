"""What the Data API needs of an engine, and the errors that both engines share."""

from dataclasses import dataclass, field
from typing import Protocol

from api.data.parameters import Parameters
from api.data.results import Result, Rows
from api.errors import ApiError
from volume.errors import NotAllowed


@dataclass(frozen=True)
class Account:
    host: str
    port: int
    database: str
    user: str
    password: str = field(repr=False)
    needs_password: bool = False
    """Refuse an account that has none. Anybody could write a secret for it, and it may be the superuser."""


def without_password() -> NotAllowed:
    return NotAllowed("an account without a password requires the role administer: use another secret")


class DataSession(Protocol):
    """One connection. It serves one call or one transaction, and nobody afterwards. Methods raise ApiError."""

    @property
    def usable(self) -> bool:
        """False once the connection is lost, or was left in the middle of a statement."""

    async def begin(self) -> None:
        """From now on, no statement commits by itself, and no refused result ends the connection."""

    async def run(self, sql: str, parameters: Parameters, rows: Rows, *, describe: bool = False) -> Result:
        """`describe`: the columns' metadata must be complete."""

    async def commit(self) -> None: ...

    async def rollback(self) -> None: ...

    async def close(self) -> None:
        """Also ends a statement that still runs. Raises nothing."""


def unavailable(reason: str) -> ApiError:
    """Nothing has run, so SDKs may repeat the call, and they do."""
    return ApiError("DatabaseUnavailableException", f"The writer is not available: {reason}. Try again.")


def connection_lost() -> ApiError:
    """SDKs do not repeat a call after this error. They must not: the statement may have been committed."""
    return ApiError(
        "DatabaseErrorException",
        "ERROR: The connection to the writer was lost, as in a failover. An open transaction is rolled back."
        " A commit, or a statement outside a transaction, may or may not have taken effect; SQLState: 08006",
    )
