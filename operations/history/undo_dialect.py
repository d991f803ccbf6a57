"""What an undo script needs from an engine: the constraints of the live database, and the engine's SQL."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, runtime_checkable

from cluster.engines.table_name import TableName
from operations.comparison.tables import Column, Row, Table, Value
from operations.history.undo_schema import Dropped, SchemaRestore

if TYPE_CHECKING:
    from operations.history.engine import Server


class KeyEnd(NamedTuple):
    """The referencing or the referenced end of a foreign key."""

    table: TableName
    relation: str
    """The SQL for the table, or for the partition of it to which the constraint applies."""
    columns: tuple[str, ...]


class ForeignKey(NamedTuple):
    """A foreign key constraint."""

    name: str
    child: KeyEnd
    parent: KeyEnd
    is_validated: bool = True
    """False if the key was NOT VALID before the span and still is, so that old rows may lack their parents."""


class TableRules(NamedTuple):
    """How a table's rows may be changed."""

    reinserted: Collection[str]
    """Columns that are restored with DELETE and INSERT, because an UPDATE could fail on a passing duplicate."""
    automatic: Collection[str]
    """Columns that every UPDATE changes unless it assigns them."""
    obstacles: Mapping[str, str]
    """The object, such as a trigger, that rules out INSERT, UPDATE or DELETE."""
    recomputed: Sequence[str] = ()
    """Generated columns. If there are any, the script verifies that the restored rows equal the old ones."""
    may_adjust: bool = False
    """Whether the engine may store another value instead of failing. The script then verifies the rows too."""
    required: Collection[str] = ()
    """Columns that are NOT NULL and have no default."""
    unique: Collection[str] = ()
    """Those of `reinserted` that have only unique indexes of their own, so an unused value is no duplicate."""


class Related(NamedTuple):
    """Something besides rows that the script restores, such as the position of a sequence."""

    description: str
    statements: Iterable[str]


class UndoDialect(Protocol):
    """The engine-specific part of an undo script. Each method that returns SQL quotes names and values."""

    @property
    def exclusive_lock(self) -> str:
        """The clause with which a query keeps its rows from changing until the commit."""

    @property
    def shared_lock(self) -> str:
        """The clause with which a query keeps its rows from being deleted until the commit."""

    def query(self, statement: str) -> list[Any]:
        """Run a query in a snapshot of the live database."""

    def query_old(self, statement: str) -> list[Any]:
        """Run a query in the state before the span. The comparison must have ended."""

    def live_rows(self, table: Table, condition: str) -> Iterable[Row]: ...

    def schema_restore(self, dropped: Dropped, source: "Server") -> SchemaRestore:
        """Read the definitions of what was dropped. `source` is the server with the state before the span.

        Raises CommandFailed if they cannot return.
        """

    def foreign_keys(self) -> list[ForeignKey]: ...

    def rules(self, table: Table) -> TableRules: ...

    def name(self, *parts: str) -> str: ...

    def relation(self, table: Table) -> str: ...

    def insert(self, table: TableName, columns: Sequence[str], rows: Sequence[str]) -> str:
        """Return an INSERT. Each row is a list of literals in parentheses. There may be no columns."""

    def literal(self, column: Column, value: Value) -> str: ...

    def equals(self, column: Column) -> str:
        """Return the column's equality operator."""

    def exact_match(self, column: Column, value: Value) -> str:
        """Return a condition for a value that the equality operator confuses with another; else the empty string."""

    def key_hash(self, table: Table) -> str:
        """Return the expression for `Row.key_hash`."""

    def checksum(self, table: Table) -> str:
        """Return the expression for `Row.checksum`."""

    def require(self, condition: str, message: str) -> str:
        """Return a statement that fails with the message unless the condition is true."""

    def opening(self, tables: Sequence[Table]) -> list[str]:
        """Return the statements that begin the transaction, and disable cascades."""

    def closing(self, tables: Sequence[Table]) -> list[str]:
        """Return the last statements before the commit."""


@runtime_checkable
class RestoresRelated(Protocol):
    """The further steps of a dialect whose rows depend on state outside their tables."""

    def around_writes(self, tables: Sequence[Table]) -> tuple[list[str], list[str]]:
        """Return the statements before and after all UPDATEs and INSERTs of these live tables."""

    def note_restored(self, table: Table, rows: Sequence[Row]) -> None:
        """Learn of some old rows that the script restores. Only the live database may be queried meanwhile."""

    def related(self, chosen: Collection[TableName], restored: Sequence[Table]) -> Iterable[Related]:
        """Return what else to restore. `chosen` are the compared tables, and `restored` those that differ."""

    def inexact_values(self, table: Table) -> Iterable[str]:
        """Return a notice for each column whose old values may not return bit for bit."""
