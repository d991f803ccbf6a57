"""Finds the schema changes, in the span or after it, that rule out an undo. Pure.

A table must still be the same one, with the same key and the same columns. docs/guides/undo.md lists what that allows.
"""

import re
from collections.abc import Callable, Iterator
from typing import Final

from cluster.engines.table_name import TableName
from operations.history.undo.facts import Change, Facts, State
from operations.history.undo.layouts import may_be_converted, trace

_VARCHAR: Final = re.compile(r"(?:character varying|varchar)(?:\((\d+)\))?( CHARACTER SET \w+)?|text")
_ENUM: Final = re.compile(r"(enum\(.*)\)( CHARACTER SET \w+)", re.S)
_RENAMED: Final = "in that span. Undo only other tables, with --table. To get the name back, run"


def is_extension(old: str, new: str) -> bool:
    """Return whether a type is the old one, a longer varchar, or a MySQL enum with further members at its end."""
    if (short := _VARCHAR.fullmatch(old)) and (long := _VARCHAR.fullmatch(new)):
        return short[2] == long[2] and float(short[1] or "inf") <= float(long[1] or "inf")
    if members := _ENUM.fullmatch(old):
        return new.startswith((f"{members[1]},", f"{members[1]})")) and new.endswith(members[2])
    return old == new


class Obstacles:
    """Each method yields obstacles, which end with the SQL that removes them if there is any."""

    def __init__(self, facts: Facts, quote: Callable[..., str]) -> None:
        self._facts, self._quote = facts, quote
        self._before, self._after, self._live = facts.before, facts.after, facts.live

    def of_table(self, name: TableName) -> Iterator[str]:
        change = self._facts.changes.get(name)
        if name not in self._before.tables:
            if name in self._live.tables and self._after.ids(name).isdisjoint(self._before.owners):
                yield f"{name} was created in that span. To drop it, with its rows, run: DROP TABLE {self._quote(*name)}"
        elif change and change.is_dropped:
            if name in self._live.tables:
                yield f"another table is now named {name}. Run: {self._rename(name, _aside(name))}"
        elif moved := [*self._in_span(name)] or [*self._since(name)] or [*self._of_columns(name)]:
            yield from moved
        elif change:
            yield from self._of_rows(change)

    def _in_span(self, name: TableName) -> Iterator[str]:
        before, after = self._before, self._after
        others = {*map(after.owners.get, before.ids(name)), *map(before.owners.get, after.ids(name))}
        for other in sorted(filter(None, others - {name})):
            if name in after.tables or before.ids(name) != after.ids(other):
                yield f"rows moved between {name} and {other} in that span, with a partition or a renamed table"
            else:
                yield f"{name} became {other} {_RENAMED}: {self._rename(other, name)}"
        if others - {name, None} or before.ids(name) <= after.ids(name):
            return
        if self._facts.has_ids:
            yield f"{name} or a partition of it was dropped in that span, and its rows have no place to return to"
            return
        # TRUNCATE gives a table another ID. So does a rebuild, which can hide that rows have moved.
        for other in sorted(after.tables.keys() - {*self._facts.chosen}):
            if before.ids(other) != after.ids(other):
                yield f"{name} and {other} were rebuilt in that span, and may have exchanged rows. Add --table {other}"

    def _since(self, name: TableName) -> Iterator[str]:
        owners = set(map(self._live.owners.get, self._after.ids(name)))
        if len(owners) == 1 and (owner := next(iter(owners))) and owner != name:
            steps = [self._rename(name, _aside(name))] if name in self._live.tables else []
            yield f"{name} is now {owner}, or a part of it. Run: {'; '.join([*steps, self._rename(owner, name)])}"
        elif name not in self._live.tables or owners - {name}:
            how = "dropped or detached" if self._facts.has_ids else "dropped, truncated, rebuilt or exchanged"
            yield f"{name} or a partition of it has been {how} since"

    def _rename(self, old: TableName, new: TableName) -> str:
        quote = self._quote
        if not self._facts.has_ids:
            return f"RENAME TABLE {quote(*old)} TO {quote(*new)}"
        steps = []
        if old.name != new.name:
            steps.append(f"ALTER TABLE {quote(*old)} RENAME TO {quote(new.name)}")
        if old.schema != new.schema:
            steps.append(f"ALTER TABLE {quote(old.schema, new.name)} SET SCHEMA {quote(new.schema)}")
        return "; ".join(steps)

    def _of_columns(self, name: TableName) -> Iterator[str]:
        before, after, live = self._before, self._after, self._live
        in_span = trace(before.layouts[name], after.layouts[name])
        since = trace(after.layouts[name], live.layouts[name])
        verb = "has" if self._facts.has_ids else "may have"

        def rename(old: str, new: str) -> str:
            return f"ALTER TABLE {self._quote(*name)} RENAME COLUMN {self._quote(old)} TO {self._quote(new)}"

        for column in before.tables[name].columns:
            what, then = f"the column {column.name} of {name}", in_span[column.name]
            is_taken = column.name in live.tables[name].names
            aside = [rename(column.name, f"{column.name}_new")] if is_taken else []
            if then is None:
                if is_taken:
                    yield f"another column has taken the name of {what}. Run: {aside[0]}"
                if column.generated:
                    yield f"{what} was generated, and only columns with values of their own return"
            elif then != column.name:
                yield f"{what} {verb} become {then} {_RENAMED}: {'; '.join([*aside, rename(then, column.name)])}"
            elif (now := since[then]) is None:
                yield f"{what} has been dropped or replaced since"
            elif now != then:
                yield f"{what} {verb} become {now}. If so, run: {'; '.join([*aside, rename(now, then)])}"
            elif _is_converted(name, then, before, after) or _is_converted(name, then, after, live):
                yield f"{what} has been redefined, so its old values of type {column.type} may mean something else"

    def _of_rows(self, change: Change) -> Iterator[str]:
        name, states = change.name, (self._before, self._after, self._live)
        before, after, live = (state.tables[name] for state in states)
        has_heirs = any(name in table.parents for state in states for table in state.tables.values())
        if change.lost and (before.partitioned or before.parents or has_heirs):
            yield f"a column cannot return to {name}, because that table has partitions or inheritance"
        if set(live.key) != set(change.old.key) or (change.lost and not change.old.key):
            yield f"{name} has no key that has lasted until now, so its rows cannot be matched"
        unlogged = [{part.name for part in table.tree if part.unlogged} for table in (before, after)]
        if unlogged[0] != unlogged[1]:
            yield f"a partition of {name} is unlogged at one end of that span, so its rows have no history"
        added = [
            column.name for column in live.columns if column.name not in before.names and not column.generated
        ]
        if added and (change.may_have_moved or (change.inserted and not change.old.key)):
            yield f"rows of {name} would be replaced, and lose their values in {', '.join(added)}"


def _aside(name: TableName) -> TableName:
    return name._replace(name=f"{name.name}_new")


def _is_converted(table: TableName, name: str, earlier: State, later: State) -> bool:
    [old], [new] = (state.tables[table].columns_named([name]) for state in (earlier, later))
    is_rewritten = may_be_converted(earlier.layouts[table], later.layouts[table], name)
    return is_rewritten or old.generated != new.generated or not is_extension(old.type, new.type)
