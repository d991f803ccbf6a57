"""What an undo script needs from an engine: its SQL, and the definitions of what was dropped."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple, Protocol

from cluster.engines.table_name import TableName
from operations.comparison.tables import Column, Table, Value
from operations.history.undo.facts import Change, ColumnName, TableRules

if TYPE_CHECKING:
    from operations.history.engine import Server
    from operations.history.undo.plan import Dropped

Batch = list[tuple[int, tuple[int, int], tuple[tuple[Value, ...], tuple[Value, ...]]]]
"""Changed rows. Each has its number, its copies before and after the span, and its values before and after."""


class Join(NamedTuple):
    """Tables by their aliases, in the order in which to read them, and the condition for their rows."""

    sources: Mapping[str, str]
    condition: str


class Earlier(Enum):
    """How far an interrupted run of the same undo has come. Only MySQL's can leave something behind."""

    NONE = auto()
    BEGUN = auto()
    ROWS_COMMITTED = auto()


@dataclass(slots=True)
class Additions:
    """The statements for everything but rows, by their place in the script."""

    before_staging: list[str] = field(default_factory=list)
    locked: list[Table] = field(default_factory=list)
    """Further tables that the statements lock."""
    before_rows: list[str] = field(default_factory=list)
    before_defaults: list[str] = field(default_factory=list)
    """These run after the old rows are written, and before later rows get their defaults."""
    after_rows: list[str] = field(default_factory=list)
    after_commit: list[str] = field(default_factory=list)
    cleanup: list[str] = field(default_factory=list)
    """After a rollback, each of these drops something of `before_staging`, or fails if it has data."""
    restored: list[str] = field(default_factory=list)
    """A description of each object."""
    notices: list[str] = field(default_factory=list)
    nullable: set[ColumnName] = field(default_factory=set)

    def report_column(self, table: TableName, column: str, position: int) -> None:
        self.restored.append(f"the column {column} of {table}, in position {position}")

    def report_nullable(self, table: TableName, column: str, statement: str) -> None:
        self.nullable.add((table, column))
        self.notices.append(
            f"the column {column} of {table} returns without NOT NULL. When the later rows have values, run: {statement}"
        )


class SchemaRestore(Protocol):
    """An engine's definitions of what was dropped."""

    @property
    def earlier(self) -> Earlier: ...

    @property
    def with_default(self) -> Collection[ColumnName]:
        """The columns in which `SET column = DEFAULT` gives later rows a value."""

    @property
    def numbered(self) -> Collection[ColumnName]:
        """The identity and AUTO_INCREMENT columns. `script` numbers the later rows."""

    def script(self, incomplete: Collection[ColumnName]) -> Additions:
        """Create what the live database lacks. `incomplete` are the columns in which later rows have no value."""


class UndoDialect(Protocol):
    """The engine-specific part of an undo script. Each method that returns SQL quotes names and values."""

    exclusive_lock: str
    """The clause with which a query keeps its rows from changing until the commit."""
    shared_lock: str
    """The clause with which a query keeps its rows from being deleted until the commit."""
    join: str
    """The operator that joins tables in the given order."""
    has_transactional_ddl: bool
    numbers_are_ids: bool
    """Whether a column keeps its number when others are dropped, and no later column gets it."""
    rows_bytes: int
    """Rows are joined into one INSERT up to this size."""
    own_settings: Sequence[str]
    """The statements that must precede a checksum."""
    application_settings: Sequence[str]
    """The statements that must precede a write, so that constraints and indexes compute what they always do."""

    # These read the three states.

    def rules(self, table: Table) -> TableRules: ...

    def column_numbers(self, before: Table, after: Table) -> tuple[Mapping[str, int], Mapping[str, int]]: ...

    def dropped_schemas(self) -> Collection[int]: ...

    def schema_restore(self, dropped: "Dropped", source: "Server", id: str) -> SchemaRestore:
        """`source` has the state before the span, and `id` identifies the undo. Raises CommandFailed."""

    def add_related(
        self,
        script: Additions,
        chosen: Collection[TableName],
        changes: Sequence[Change],
        batches: Callable[[TableName], Iterable[Batch]],
    ) -> Iterable[str]:
        """Add what the rows need outside their tables, such as counters. Long statements are returned instead."""

    # These only write SQL.

    def name(self, *parts: str) -> str: ...

    def text(self, text: str) -> str: ...

    def relation(self, table: Table) -> str: ...

    def literal(self, column: Column, value: Value) -> str: ...

    def value(self, column: Column, alias: str) -> str:
        """Return the expression that copies a value to another column of the same type."""

    def equals(self, column: Column, indexed: str, value: str) -> str:
        """Return a condition that finds the equal values of a column through its index."""

    def same(self, columns: Sequence[Column], alias: str, other: str) -> str:
        """Return the condition that two rows store the same values. NULL is the same as NULL."""

    def is_null(self, expression: str) -> str: ...

    def checksum(self, table: Table) -> str:
        """Return the expression for `Row.checksum`."""

    def temporary(self, table: Table, name: str) -> str:
        """Return the qualified name of a temporary table that belongs to this one."""

    def create(self, name: str, own: str, table: Table, columns: Sequence[Column]) -> str:
        """Create a temporary table with the definitions `own`, and these columns without their constraints."""

    def analyze(self, *names: str) -> list[str]: ...

    def insert(self, table: str, columns: Sequence[str], query: str) -> str:
        """Raises CommandFailed if the server would not accept so long a statement."""

    def update(self, alias: str, values: Mapping[str, str], join: Join) -> str: ...

    def delete(self, alias: str, join: Join) -> str: ...

    def refuse(self, query: str) -> str:
        """Return a statement that fails if the query has a row, with its text as the message."""

    def opening(self, changes: Sequence[Change]) -> list[str]:
        """Return the first statements, which disable cascades, and check that no table has changed its columns."""

    def locking(self, changes: Sequence[Change], others: Sequence[Table]) -> list[str]:
        """Return the statements after which the rows are read and written in one transaction."""

    def delimited(self, statement: str) -> str:
        """End a statement for the engine's client program."""
