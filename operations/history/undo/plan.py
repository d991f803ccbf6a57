"""Decides what an undo restores and how, or refuses it. Pure.

The plan names tables and columns. Which rows conflict is known only under the script's locks (writes.py).
"""

import re
from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from cluster.engines.table_name import TableName
from cluster.errors import CommandFailed
from operations.comparison.tables import Column, Table
from operations.history.undo.facts import Change, Facts, UndoOptions

_OTHER_TABLES: Final = "choose other tables with --table"
_SIZES: Final = r"\((?:'(?:[^']|'')*'|[^()'])*\)| CHARACTER SET \w+| unsigned| zerofill"
_FAMILIES: Final = {
    r"(tiny|small|medium|big)?int(eger)?": "integer",
    r"character varying|(var)?char(acter)?|(tiny|medium|long)?text": "text",
    r"varbinary|(tiny|medium|long)?blob": "blob",
    r"real|float|double( precision)?": "float",
}
"""Within a family, a change of type keeps the meaning of values. Any other one may have come with a conversion."""


class Dropped(NamedTuple):
    """What the span dropped. Some of it may exist again, because the user or an unfinished undo has created it."""

    tables: dict[TableName, Table]
    columns: dict[TableName, list[Column]]
    """Those of the tables that stayed."""
    schemas: Collection[int]


class TablePlan(NamedTuple):
    """How the rows of one table return."""

    change: Change
    assigned: list[str]
    """The columns that get their old values in updated rows, apart from the dropped ones."""
    watched: list[str]
    """The columns whose later change means that a row has changed again."""
    reinserted: list[str]
    """A row that differs in one of these is deleted and inserted again."""
    keys_recur: bool
    """Whether a later row is likely to have the key of a deleted one, as the lines of an order do."""

    @property
    def updated(self) -> list[str]:
        return [each for each in self.assigned if each not in self.reinserted] + self.change.lost


class Plan(NamedTuple):
    """What the script does."""

    tables: list[TablePlan]
    dropped: Dropped
    notices: list[str]


def make_plan(facts: Facts, options: UndoOptions) -> Plan:
    """Raises CommandFailed if the span, or a later schema change, rules out an undo."""
    _check_ignored(facts, options)
    _check_tables(facts)
    plan = Plan([], Dropped({}, {}, () if options.tables else facts.dropped_schemas), [])
    for each in facts.differences:
        if each.only_in == "old" and each.name in dict(facts.moved):
            plan.notices.append(
                f"{each.name} was renamed in that span and has its name again; its rows stay as they are"
            )
        elif each.only_in == "old":
            plan.dropped.tables[each.name] = facts.before[each.name]
        elif each.columns_differ:
            _add_columns(plan, facts, facts.before[each.name], facts.after[each.name])
    for change in facts.changes.values():
        if not change.is_dropped:
            _check_partitions(facts, change.name)
        if change.live or not change.is_dropped:
            plan.notices.extend(_check_live(change, _live_table(facts, change.name)))
        plan.tables.append(_plan_table(change, options))
    return plan


def _plan_table(change: Change, options: UndoOptions) -> TablePlan:
    computed = {each.name for each in change.old.columns if each.generated}
    watched = [it for it in change.kept if it not in computed and not options.ignores(change.name, it)]
    assigned = [each for each in watched if each in change.columns]
    reinserted = [it for it in change.kept if it in change.rules.reinserted and it in change.columns]
    reinserted = [each for each in reinserted if assigned and not options.ignores(change.name, each)]
    key_types = [_family(each.type) for each in change.old.columns_named(change.old.key)]
    is_surrogate = key_types in (["integer"], ["uuid"])
    return TablePlan(change, assigned, watched, reinserted, keys_recur=not is_surrogate)


def check_obstacles(plan: TablePlan) -> None:
    """Raise CommandFailed if an object of the live table, such as a trigger, rules out a write of the plan."""
    change, reinserted = plan.change, plan.reinserted
    events = {
        "DELETE": change.inserted or reinserted,
        "UPDATE": plan.updated,
        "INSERT": change.deleted or reinserted or (change.old_total.count and not change.old.key),
    }
    for event, obstacle in change.rules.obstacles.items():
        if events[event]:
            raise CommandFailed(
                f"cannot {event} rows of {change.name} safely, because of {obstacle}. Remove it until the undo is"
                f" done, or {_OTHER_TABLES}"
            )


def _family(type: str) -> str:
    base, array, _ = re.sub(_SIZES, "", type).partition("[]")
    return next((name for each, name in _FAMILIES.items() if re.fullmatch(each, base)), base) + array


def _copy_advice(table: TableName) -> str:
    return f"`sixfold restore-table {table} --at TIME --as NAME` copies the old table beside it"


def _live_table(facts: Facts, name: TableName) -> Table:
    if name not in facts.live:
        raise CommandFailed(
            f"{name} was dropped or renamed after that span. Undo that or rename it back first, or {_OTHER_TABLES}"
        )
    return facts.live[name]


def _check_ignored(facts: Facts, options: UndoOptions) -> None:
    for typed in options.ignored_columns:
        one = UndoOptions(ignored_columns=[typed])
        tables = facts.after.values()
        if not any(one.ignores(it.name, name) for it in tables for name in it.names if name not in it.key):
            raise CommandFailed(f"cannot ignore {typed!r}: no table has such a column outside its key")


def _check_tables(facts: Facts) -> None:
    """Rows that moved with their storage look deleted in one table, and inserted in another."""
    changed = {each.name for each in facts.differences if each.rows_differ and not each.only_in}
    one_sided = {each.name for each in facts.differences if each.only_in}
    for source, target in facts.moved:
        if (source in changed) != (target in changed):
            raise CommandFailed(
                f"rows of {source} became rows of {target} in that span, because a partition was attached,"
                " detached or exchanged, or a table was renamed. An undo would lose or duplicate them. Choose a"
                " span or tables without that change, or copy the old rows with `sixfold restore-table --as`"
            )
        if {source, target} & one_sided and (source not in facts.live or target in facts.live):
            raise CommandFailed(
                f"rows of {source} became rows of {target} in that span, because a table was renamed, attached or"
                f" detached. Reverse that with ALTER TABLE, and repeat the undo. Or {_OTHER_TABLES}"
            )
    for each in facts.differences:
        if each.only_in == "new" and each.name in facts.live:
            raise CommandFailed(
                f"{each.name} was created in that span, and undo drops nothing. Drop it and repeat the undo, or"
                f" {_OTHER_TABLES}"
            )


def _add_columns(plan: Plan, facts: Facts, before: Table, after: Table) -> None:
    name, live = before.name, _live_table(facts, before.name)
    types = {each.name: each.type for each in after.columns}
    for column in before.columns:
        if new_name := facts.renamed.get((name, column.name)):
            if new_name in live.names or column.name not in live.names:
                raise CommandFailed(
                    f"the column {column.name} of {name} became {new_name} in that span, and undo renames nothing."
                    f" Either rename it back and repeat the undo, or {_OTHER_TABLES}"
                )
        elif column.name not in types:
            if not column.generated and not facts.changes[name].old.key:
                raise CommandFailed(
                    f"{name} has no key that lasted through that span, so the values of {column.name} cannot be"
                    f" matched with its rows: {_OTHER_TABLES}. {_copy_advice(name)}"
                )
            plan.dropped.columns.setdefault(name, []).append(column)
        elif _family(column.type) != _family(types[column.name]):
            raise CommandFailed(
                f"the type of the column {column.name} of {name} changed from {column.type} to"
                f" {types[column.name]} in that span, which undo does not reverse: {_OTHER_TABLES}."
                f" {_copy_advice(name)}"
            )
    plan.notices.extend(
        f"the column {each} of {name} was added in that span, and stays"
        for each in after.names
        if each in live.names and each not in before.names
    )


def _check_partitions(facts: Facts, name: TableName) -> None:
    """Verify that each partition whose rows have changed has a history, and still exists."""
    sides = (facts.before[name], facts.after[name])
    before, after = ({it.name for it in each.partitions if it.unlogged} for each in sides)
    if before != after:
        raise CommandFailed(
            f"the partition {min(before ^ after)} is unlogged at one end of that span, so its rows have no history."
            " Choose another span, or other tables with --table"
        )
    if partition := facts.lost_partitions.get(name):
        raise CommandFailed(
            f"rows of {name} were in its partition {partition}, which was dropped, detached or given other bounds."
            f" Attach it as it was, or bring it back with `sixfold restore-table {partition}`. Then --skip-changed"
            " undoes the other rows"
        )


def _check_live(change: Change, live: Table) -> Iterator[str]:
    """Refuse a live table that cannot take the old rows, and yield the notices about it."""
    name, key, present = change.name, change.old.key, {each.name: each for each in live.columns}
    if set(live.key) != set(key):
        raise CommandFailed(
            f"{name} no longer has the key that it had, so its rows cannot be matched: {_OTHER_TABLES}."
            f" {_copy_advice(name)}"
        )
    for column in change.old.columns:
        if now := present.get(column.name):
            if (_family(now.type), now.generated) != (_family(column.type), column.generated):
                raise CommandFailed(
                    f"the column {column.name} of {name} has been redefined since, so its old values of type"
                    f" {column.type} may mean something else: {_OTHER_TABLES}. {_copy_advice(name)}"
                )
            if column.name in change.lost:
                yield f"the column {column.name} of {name} exists again. It gets its old values only where it is NULL"
        elif column.name not in change.lost and (change.deleted or not key or column.name in change.columns):
            raise CommandFailed(
                f"the column {column.name} of {name} was dropped or renamed after that span. Undo that or rename"
                f" it back first, or {_OTHER_TABLES}"
            )
    added = [each.name for each in live.columns if each.name not in change.old.names and not each.generated]
    if added and key and change.inserted and change.deleted:
        yield f"if that span changed the keys of rows of {name}, they lose their values in {', '.join(added)}"
    if change.deleted and (required := [each for each in added if each in change.rules.required]):
        raise CommandFailed(
            f"the restored rows of {name} need a value in {', '.join(required)}, which it got later. To give it a"
            f" default until the undo is done, run: ALTER TABLE {name} ALTER {required[0]} SET DEFAULT ..."
        )
