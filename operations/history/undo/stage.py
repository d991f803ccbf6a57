"""Copies the changed rows of a table into temporary tables, and reads their live state under the lock.

The engine can then compare and write all rows at once, and a printed script sees as much as `--apply` does. The
statements use these aliases:

- `t`: the table itself.
- `r`: each changed row's number, and its copies before the span, after it, and now. The last is NULL while the row is
  as the span left it. The plan sets `STEP` and `CONFLICT`. A row without a key has its checksum as its number.
- `o`, `n`: the values before and after the span, in the present types.
- `l`: the live values of the rows that have changed since. Without a key, only the number of each row's copies.
- `a`: without a key, the checksums of the values that the span's new rows have in columns that were added since.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from operations.comparison.tables import Column, Table
from operations.history.undo.dialect import Batch, Join, UndoDialect
from operations.history.undo.facts import Change

NUMBER: Final = "sixfold_row"
COPY: Final = "sixfold_copy"
OLD, NEW, NOW, STEP, CONFLICT = (f"r.sixfold_{each}" for each in ("old", "new", "now", "step", "conflict"))

_ROWS: Final = (
    f"{NUMBER} {{number}} PRIMARY KEY, sixfold_old int, sixfold_new int, sixfold_now int,"
    " sixfold_step int DEFAULT 0, sixfold_conflict int DEFAULT 0"
)
_VALUES: Final = f"{NUMBER} {{number}}, {COPY} int DEFAULT 0, PRIMARY KEY ({NUMBER}, {COPY})"
_SUFFIXES: Final = {
    "r": "rows",
    "o": "old",
    "n": "new",
    "l": "live",
    "a": "added",
    "w": "merged",
    "x": "old_typed",
    "y": "new_typed",
}
_SEPARATOR: Final = ",\n  "


def all_of(conditions: Iterable[str]) -> str:
    return f"({' AND '.join(conditions) or 'TRUE'})"


def any_of(conditions: Iterable[str]) -> str:
    return f"({' OR '.join(conditions) or 'FALSE'})"


class Stage:
    """The temporary tables for one table."""

    def __init__(self, sql: UndoDialect, number: int, change: Change) -> None:
        self.sql, self.change, self.table, self.kept = sql, change, change.result, change.kept
        self.key = self.table.key
        self._columns = {each.name: each for each in self.table.columns}
        self.added = [
            it.name for it in self.table.columns if it.name not in change.old.names and not it.generated
        ]
        self.names = {
            alias: sql.temporary(self.table, f"sixfold_undo_{number}_{suffix}")
            for alias, suffix in _SUFFIXES.items()
        } | {"t": sql.relation(self.table)}

    def columns(self, names: Iterable[str]) -> list[Column]:
        return [self._columns[each] for each in names]

    def same(self, names: Iterable[str], alias: str, other: str) -> str:
        columns = self.columns(names)
        return self.sql.same(columns, alias, other) if columns else "TRUE"

    def is_null(self, name: str, alias: str) -> str:
        return self.sql.is_null(f"{alias}.{self.sql.name(name)}")

    def values(self, names: Iterable[str], alias: str) -> dict[str, str]:
        return {each.name: self.sql.value(each, alias) for each in self.columns(names)}

    def checksum(self, names: Iterable[str]) -> str:
        return self.sql.checksum(replace(self.table, columns=tuple(self.columns(names))))

    def join(self, aliases: str, *conditions: str) -> Join:
        """Join the versions of each row. `t` follows the version that has its key, or else precedes `r`."""
        staged = aliases.replace("t", "")
        links = [f"{each}.{NUMBER} = {staged[0]}.{NUMBER}" for each in staged[1:]]
        if "t" in aliases and staged:
            links.append(self._match(aliases[aliases.index("t") - 1]))
        return Join(
            {each: self.names[each] for each in aliases}, " AND ".join([*links, *conditions]) or "TRUE"
        )

    def _match(self, alias: str) -> str:
        if not self.key:
            return f"r.{NUMBER} = {self.checksum(self.kept)}"
        name, equals = self.sql.name, self.sql.equals
        indexed = [
            equals(it, f"t.{name(it.name)}", f"{alias}.{name(it.name)}") for it in self.columns(self.key)
        ]
        return " AND ".join([*indexed, self.same(self.key, "t", alias)])  # 'a' may equal 'A'

    def select(self, selected: str, aliases: str, *conditions: str) -> str:
        """Return a query. A final `?` keeps the rows that `t` lacks."""
        sources, condition = self.join(aliases.removesuffix("t?"), *conditions)
        tables = self.sql.join.join(f"{name} {alias}" for alias, name in sources.items())
        if aliases.endswith("t?"):
            tables += f" LEFT JOIN {self.names['t']} t ON {self._match(aliases[-3])}"
        lock = self.sql.exclusive_lock if "t" in aliases else ""
        return f"SELECT {selected}\n  FROM {tables}\n  WHERE {condition}{lock}"

    def create(self, alias: str, columns: Sequence[Column]) -> str:
        return self.sql.create(self.names[alias], _ROWS if alias == "r" else _VALUES, self.table, columns)

    def copy(self, into: str, values: dict[str, str], aliases: str, *conditions: str) -> str:
        name = self.sql.name(*self.table.name) if into == "t" else self.names[into]
        query = self.select(", ".join(values.values()), aliases, *conditions)
        return self.sql.insert(name, list(values), query)

    def loading(self, batches: Iterable[Batch], side: int) -> Iterator[str]:
        """Yield the statements that fill `o` (0) or `n` (1). Old types are converted, and back for the check."""
        alias, table = (("o", self.change.old), ("n", self.change.new))[side]
        names = [each for each in table.names if each in self._columns]
        target = self.loaded(side)
        yield self.create(alias, self.columns(names))
        if not side:
            yield self.create("r", [])
        elif self.key:
            yield self.create("l", self.columns([*self.kept, *self.change.lost]))
        else:
            yield from (self.create(each, []) for each in "la"[: 1 + bool(self.added)])
        if target != alias:
            yield self.create(target, table.columns)
        for batch in batches:
            if not side:
                counts = (f"({number}, {old}, {new})" for number, (old, new), _ in batch)
                yield from self._inserts("r", [NUMBER, "sixfold_old", "sixfold_new"], counts)
            yield from self._inserts(target, [NUMBER, COPY, *table.names], self._rows(table, batch, side))
        if target != alias:
            numbers = {each: f"{target}.{each}" for each in (NUMBER, COPY)}
            yield self.copy(alias, numbers | self._converted(table, names, target), target)
            join = self.join(target + alias, f"{target}.{COPY} = {alias}.{COPY}")
            yield self.sql.update(target, self._converted(table, names, alias), join)

    def _converted(self, table: Table, names: Sequence[str], alias: str) -> dict[str, str]:
        retyped = [each.name for each in table.columns_named(names) if each != self._columns[each.name]]
        return self.values(names, alias) | {each: f"{alias}.{self.sql.name(each)}" for each in retyped}

    def loaded(self, side: int) -> str:
        """Return the alias of the table that has the rows before (0) or after (1) the span in their own types."""
        columns = (self.change.old, self.change.new)[side].columns
        return ("on" if all(self._columns.get(each.name) == each for each in columns) else "xy")[side]

    def _rows(self, table: Table, batch: Batch, side: int) -> Iterator[str]:
        for number, counts, values in batch:
            literals = list(map(self.sql.literal, table.columns, values[side])) if counts[side] else []
            for copy in range(counts[side]):
                yield f"({', '.join([str(number), str(copy), *literals])})"

    def _inserts(self, alias: str, columns: Sequence[str], rows: Iterable[str]) -> Iterator[str]:
        joined, size = list[str](), 0
        for row in rows:
            row_bytes = len(row.encode()) + len(_SEPARATOR)
            if joined and size + row_bytes > self.sql.rows_bytes:
                yield self._insert(alias, columns, joined)
                joined, size = [], 0
            joined.append(row)
            size += row_bytes
        if joined:
            yield self._insert(alias, columns, joined)

    def _insert(self, alias: str, columns: Sequence[str], rows: Iterable[str]) -> str:
        return self.sql.insert(self.names[alias], columns, "VALUES\n  " + _SEPARATOR.join(rows))

    def reading_live(self) -> Iterator[str]:
        """Yield the statements that lock the rows, and fill `l` and `NOW`."""
        sql, change = self.sql, self.change
        if not self.key:
            yield from self.counting_copies()
            if self.added:
                values = self.select(f"DISTINCT {self.checksum(self.added)}", "tr", f"{NEW} > {OLD}")
                yield sql.insert(self.names["a"], [NUMBER], values)
            yield sql.update("r", {"sixfold_now": "0"}, self.join("r", f"{NEW} > 0"))
            yield sql.update("r", {"sixfold_now": f"nullif(l.{COPY}, {NEW})"}, self.join("lr"))
        else:
            exists = f"CASE WHEN {self.is_null(self.key[0], 't')} THEN 0 ELSE 1 END"
            live = {COPY: exists} | self.values([*self.kept, *change.lost], "t")
            as_left = all_of([self.same(self.kept, "t", "n"), *(self.is_null(it, "t") for it in change.lost)])
            if change.updated or change.inserted:
                yield self.copy("l", {NUMBER: f"n.{NUMBER}"} | live, "nt?", f"NOT {as_left}")
            if change.deleted:
                yield self.copy("l", {NUMBER: f"o.{NUMBER}"} | live, "rot", f"{NEW} = 0")
            yield sql.update("r", {"sixfold_now": f"l.{COPY}"}, self.join("lr"))
        yield from sql.analyze(self.names["r"], self.names["l"])

    def counting_copies(self) -> Iterator[str]:
        """For a table without a key, let `l` have the present number of each row's copies."""
        yield f"DELETE FROM {self.names['l']}"
        # MySQL merges a derived table that selects only columns, and then computes wrong checksums of JSON.
        rows = self.select(f"{self.checksum(self.kept)} AS {NUMBER}", "tr")
        counts = f"SELECT {NUMBER}, count(*) FROM ({rows}) found GROUP BY 1"
        yield self.sql.insert(self.names["l"], [NUMBER, COPY], counts)
