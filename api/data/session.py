"""The Data API's interface to an engine, and the errors that both engines share."""

from dataclasses import dataclass, field
from typing import Final, Protocol

from api.data.parameters import Parameters
from api.data.results import Result, Rows
from api.errors import ApiError, database_error
from volume.errors import NotAllowed

OUTCOME_UNKNOWN: Final = (
    "An open transaction is rolled back. The outcome is unknown for a commit, or for a statement outside a"
    " transaction: it may or may not have taken effect"
)


@dataclass(frozen=True)
class Account:
    """The address and credentials for a database login."""

    host: str
    port: int
    database: str
    user: str
    password: str = field(repr=False)
    needs_password: bool = False
    """Whether to refuse an account without a password. Anybody could write a secret for it, and it may be the
    superuser.
    """


def without_password() -> NotAllowed:
    return NotAllowed("an account without a password requires the role admin: use another secret")


class DataSession(Protocol):
    """A database connection that serves one call or one transaction, and is never reused. Methods raise
    ApiError.
    """

    @property
    def usable(self) -> bool:
        """False once the connection is lost, or was left in the middle of a statement."""

    async def begin(self) -> None:
        """Start a transaction. Afterwards no statement autocommits, and a rejected result does not close the
        connection.
        """

    async def run(self, sql: str, parameters: Parameters, rows: Rows, *, describe: bool = False) -> Result:
        """Run one statement. With `describe`, the column metadata must be complete."""

    async def commit(self) -> None: ...

    async def rollback(self) -> None: ...

    async def close(self) -> None:
        """Close the connection, and cancel any running statement. Raises nothing."""


def unavailable(reason: str) -> ApiError:
    """Return an error that SDKs retry. That is safe, because nothing has run."""
    return ApiError("DatabaseUnavailableException", f"The writer is not available: {reason}. Try again.")


def connection_lost() -> ApiError:
    """Return an error that SDKs do not retry. They must not, because the statement may have committed."""
    return database_error(
        f"ERROR: The connection to the writer was lost, as in a failover. {OUTCOME_UNKNOWN}; SQLState: 08006"
    )
