"""Asks the engine whether the result of an undo is right. It knows the facts and the stage, but nothing of the plan.

Each statement fails with the name of what differs. So a case that the plan gets wrong is refused.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from cluster.engines.table_name import TableName
from cluster.errors import CommandFailed
from operations.history.undo.facts import ColumnName, Facts, Total, UndoOptions
from operations.history.undo.stage import CONFLICT, COPY, NEW, NOW, NUMBER, OLD, Stage, all_of, any_of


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
    is_full: bool = False
    """Whether it refuses a partly NULL value."""
    excused: str = "FALSE"
    """The condition that the row `t` has a value that was an orphan before the span, as NOT VALID allows."""


class Definition(NamedTuple):
    """An object in the catalog."""

    table: TableName | None
    """The table or the partition that it is, or is a part of."""
    columns: frozenset[str]
    """The columns without which it cannot exist."""
    hash: str


class Inspector(Protocol):
    """The engine-specific part of the check. It reads the three states, which are numbered from 0."""

    def definitions(self, state: int) -> dict[str, Definition]:
        """Return all objects, by a description such as "the index public.by_name"."""

    def differing(self, expected: Mapping[str, str]) -> str:
        """Return a query for the `name` and the `hash` of each of these objects that has another hash, or none."""

    def types(self, state: int, table: TableName, columns: Collection[str]) -> dict[str, tuple[str, str]]:
        """Return the definitions on which the text of the columns depends. Each has an ID, a name and a text."""

    def foreign_keys(self, stages: Collection[Stage]) -> list[ForeignKey]:
        """Return the keys that will exist after the undo, unless the engine validates them when it adds them."""

    def searching(self, stage: Stage, checksums: str, message: str) -> list[str]:
        """Return statements that fail if a key of the table has one of these checksums. They lock no row."""

    def problems(self, stage: Stage) -> Iterable[str]:
        """Return queries for what else the engine does not enforce in the script. Each row has a message."""


class Check:
    """The check of one script. `nullable` are the columns that the user knows to return without NOT NULL."""

    def __init__(
        self,
        inspector: Inspector,
        facts: Facts,
        options: UndoOptions,
        stages: Sequence[Stage],
        nullable: Collection[ColumnName],
    ) -> None:
        """Raises CommandFailed if the old values would mean something else now."""
        self._inspector, self._options, self._stages = inspector, options, stages
        self._problems = [query for each in stages for query in inspector.problems(each)]
        self._keys = inspector.foreign_keys(stages)
        for each in stages:
            self._check_types(each)
        old, new = inspector.definitions(0), inspector.definitions(1)
        lost = _lost_columns(facts)
        own = {name for name, it in old.items() if _is_lost(it, lost)}
        excused = {(it.name, column) for table, column in nullable for it in facts.before[table].tree}
        self._dropped = {
            name: it
            for name, it in old.items()
            if (name in own or name not in new)
            and not (name.startswith("the NOT NULL") and (it.table, min(it.columns)) in excused)
        }
        live = inspector.definitions(2) if self._dropped else {}
        self._expected = {
            name: it.hash for name, it in self._dropped.items() if live.get(name) in (None, new.get(name))
        }
        """The objects that nobody has defined again."""
        self._required = own & self._expected.keys()

    def _check_types(self, stage: Stage) -> None:
        change = stage.change
        states = [self._inspector.types(each, change.name, change.old.names) for each in range(3)]
        for id, (name, text) in states[0].items():
            if any(each.get(id, (name, text))[1] != text for each in states[1:]):
                raise CommandFailed(
                    f"nothing was undone, because {name} has changed, so the old values of {change.name} would mean"
                    " something else. Reverse that change first, or choose other tables with --table"
                )

    def of_stage(self, stage: Stage, side: int) -> str:
        """Return a query that has a row unless the staged rows have the checksums that their own server computed."""
        change, sql = stage.change, stage.sql
        table, total = ((change.old, change.old_total), (change.new, change.new_total))[side]
        retyped = [
            it.name for it in table.columns if it.name in stage.table.names and it not in stage.table.columns
        ]
        problem = (
            f"values of {change.name} do not fit the present type of {' or '.join(retyped)}"
            if retyped
            else f"values of {change.name} cannot be written exactly"
        )
        return _unless_total(sql.text(problem), stage.names[stage.loaded(side)], sql.checksum(table), total)

    def of_lookup(self, stage: Stage) -> list[str]:
        """Return statements that scan the table for the rows that their keys do not find.

        The plan and the rest of the check would both take such a row for a deleted one.
        """
        change, sql = stage.change, stage.sql
        if not (change.live and stage.key and change.new_total.count):
            return []
        keys = ", ".join(f"n.{sql.name(each)}" for each in stage.key)
        absent = stage.select(keys, "nt?", stage.is_null(stage.key[0], "t")).removesuffix(sql.exclusive_lock)
        checksums = f"SELECT DISTINCT {stage.checksum(stage.key)} AS {NUMBER} FROM ({absent}) absent"
        message = sql.text(f"a row of {change.name} cannot be found through its key")
        return self._inspector.searching(stage, checksums, message)

    def of_rows(self) -> Iterator[str]:
        """Yield the statements that follow the last write."""
        for stage in self._stages:
            if not stage.key and stage.change.live:
                yield from stage.counting_copies()
            queries = [*(self._values(stage) if stage.key else self._copies(stage))]
            queries += [query for key in self._keys for query in self._orphans(stage, key)]
            yield from map(stage.sql.refuse, queries)
        for each in self._problems:
            yield self._stages[0].sql.refuse(each)

    @property
    def _is_skipped(self) -> str:
        return f"{CONFLICT} = 1" if self._options.skip_changed else "FALSE"

    def _copies(self, stage: Stage) -> Iterator[str]:
        change, sql = stage.change, stage.sql
        computed = " or ".join(each.name for each in change.old.columns if each.generated)
        what = f"rows, or the generated column {computed}" if computed else "rows"
        message = sql.text(f"{what} of {change.name} would not get the old values")
        if not change.live:
            yield _unless_total(message, stage.names["t"], sql.checksum(change.old), change.old_total)
            return
        yield (
            f"SELECT {message} FROM {stage.names['r']} r LEFT JOIN {stage.names['l']} l USING ({NUMBER})"
            f" WHERE coalesce(l.{COPY}, 0) <> CASE WHEN {self._is_skipped} THEN {NOW} ELSE {OLD} END"
        )
        if stage.added:  # nothing says which old row a removed one has been
            message = sql.text(
                f"{change.name} has no key, so its rows would lose their values in {', '.join(stage.added)}"
            )
            only = f"SELECT CASE count(*) WHEN 1 THEN min({NUMBER}) WHEN 0 THEN NULL ELSE 0 END FROM {stage.names['a']}"
            differs = f"{stage.checksum(stage.added)} <> ({only})"
            yield stage.select(message, "tr", f"NOT {self._is_skipped}", differs)

    def _values(self, stage: Stage) -> Iterator[str]:
        change, same, skipped = stage.change, stage.same, self._is_skipped
        names = [*stage.kept, *change.lost]
        computed = {each.name for each in stage.table.columns if each.generated}
        ignored = {each for each in stage.kept if self._options.ignores(change.name, each)} - {*stage.key}
        is_missing = stage.is_null(stage.key[0], "t")

        def unless(tests: Mapping[str, str], aliases: str, *conditions: str, fast: str = "") -> str:
            cases = {is_missing: f"a row of {change.name} would be missing"} | {
                f"NOT {test}": f"the {'generated ' * (name in computed)}column {name} of {change.name} would not get"
                f" the right values{'. Its expression now gives others' * (name in computed)}"
                f"{'. Has it become NOT NULL?' * (name in change.rules.required and name not in computed)}"
                for name, test in tests.items()
            }
            message = " ".join(f"WHEN {test} THEN {stage.sql.text(text)}" for test, text in cases.items())
            return stage.select(
                f"CASE {message} END", aliases, *conditions, f"NOT {fast or all_of(tests.values())}"
            )

        # A row that nobody has changed since is the old one.
        is_whole = f"{NEW} = 0" if ignored & change.columns else "TRUE"
        as_old = {each: same([each], "t", "o") for each in names}
        yield unless(as_old, "rot?", f"{NOW} IS NULL", is_whole, fast=same(names, "t", "o"))
        if not change.live:
            return
        if change.updated and ignored & change.columns:
            tests = {it: same([it], "t", "n" if it in ignored else "o") for it in names if it not in computed}
            yield unless(tests, "ront?", f"{NOW} IS NULL")
        # Otherwise, no later value is overwritten, and no value of the mistake stays unless the user hears of it.
        merged = {}
        for name in (each for each in names if each not in computed):
            stays, is_old = same([name], "t", "l"), same([name], "t", "o")
            if name in ignored:
                merged[name] = stays
            elif name in change.lost:
                is_free = stage.is_null(name, "l")
                merged[name] = f"(({is_old} OR {skipped}) AND ({is_free} OR {stays}))"
            else:
                is_free = same([name], "l", "n")
                is_automatic = f"NOT {is_free}" if name in change.rules.automatic else "FALSE"
                may_stay = any_of([same([name], "o", "n"), skipped, is_automatic])
                merged[name] = f"({is_old} AND {is_free} OR {stays} AND {may_stay})"
        if change.updated:
            yield unless(merged, "lront?", f"{NOW} = 1")
        if change.deleted:
            yield unless(as_old, "lrot?", f"{NEW} = 0", f"NOT {skipped}")
        if change.inserted:
            written = [each for each in stage.kept if each not in computed and each not in ignored]
            is_as_inserted = same(written, "l", "n")
            message = stage.sql.text(f"a row that was inserted into {change.name} would stay")
            yield stage.select(message, "rnt", f"{OLD} = 0", f"NOT {skipped}")
            message = stage.sql.text(f"a row of {change.name} that has changed since would be deleted")
            yield stage.select(
                message, "lrnt?", f"{OLD} = 0 AND {NOW} = 1", is_missing, f"NOT {is_as_inserted}"
            )

    def _orphans(self, stage: Stage, key: ForeignKey) -> Iterator[str]:
        """Look at the rows whose values the undo may have changed, or at all rows if an end has returned."""
        change, sql, name = stage.change, stage.sql, stage.sql.name
        end = key.child if key.child.table == change.name else key.parent
        if end.table != change.name:
            return
        pairs = list(zip(key.child.columns, key.parent.columns, stage.columns(end.columns), strict=True))
        nulls = [sql.is_null(f"t.{name(each)}") for each in key.child.columns]
        joined = all_of(sql.equals(it, f"p.{name(other)}", f"t.{name(own)}") for own, other, it in pairs)
        is_orphan = (
            f"NOT {(all_of if key.is_full else any_of)(nulls)} AND NOT {key.excused}"
            f" AND NOT EXISTS (SELECT 1 FROM {key.parent.relation} p WHERE {joined}{sql.shared_lock})"
        )

        def message(problem: str) -> str:
            return sql.text(f"{problem} (foreign key {key.name})")

        def of_all_rows(problem: str) -> str:
            return (
                f"SELECT {message(problem)} FROM {key.child.relation} t WHERE {is_orphan}{sql.exclusive_lock}"
            )

        def returns(end: KeyEnd) -> bool:
            return change.is_dropped or not {*end.columns}.isdisjoint(change.lost)

        if key.child.table == change.name:
            problem = f"a restored row of {change.name} refers to a missing row of {key.parent.table}"
            if returns(key.child) or not stage.key or key.child.relation != stage.names["t"]:
                yield of_all_rows(problem)
            else:
                if change.deleted:
                    yield stage.select(message(problem), "rot", f"{NEW} = 0", is_orphan)
                if change.columns.intersection(key.child.columns):
                    changed = f"NOT {stage.same(change.columns.intersection(key.child.columns), 'o', 'n')}"
                    yield stage.select(message(problem), "ont", changed, is_orphan)
        if key.parent.table != change.name:
            return
        problem = f"{key.child.table} refers to a row of {change.name} that would be removed"
        if returns(key.parent):
            yield of_all_rows(f"rows of {key.child.table} refer to missing rows of {change.name}")
        elif change.inserted or change.columns.intersection(key.parent.columns):
            if not stage.key or not {*key.parent.columns} <= {*stage.kept}:
                yield of_all_rows(problem)
                return
            refers = all_of(sql.equals(it, f"t.{name(own)}", f"s.{name(other)}") for own, other, it in pairs)
            for alias in "nl":
                yield (
                    f"SELECT {message(problem)} FROM {stage.names[alias]} s{sql.join}{key.child.relation} t"
                    f" WHERE {refers} AND {is_orphan}{sql.exclusive_lock}"
                )

    def of_definitions(self, text: Callable[[str], str]) -> list[str]:
        """Return a query for a restored object that differs from the old one, or a part of one that is missing."""
        if not self._required:
            return []
        return [
            "SELECT concat(name, CASE WHEN hash IS NULL THEN ' would be missing or invalid'"
            f" ELSE ' would differ from the old one' END) FROM ({self._inspector.differing(self._expected)}) found"
            f" WHERE hash IS NOT NULL OR name IN ({', '.join(map(text, sorted(self._required)))})"
        ]

    def missing(self, query: Callable[[str], list[Any]]) -> list[str]:
        """Name what the span dropped, and is not back after the script. A table stands for its parts."""
        if not self._dropped:
            return []
        differing = self._inspector.differing({name: it.hash for name, it in self._dropped.items()})
        names = {name for name, hash in query(differing) if hash is None}
        tables = {self._dropped[each].table: each for each in names if each.startswith("the table ")}
        return sorted({tables.get(self._dropped[each].table, each) for each in names})


def _unless_total(message: str, table: str, checksum: str, total: Total) -> str:
    return (
        f"SELECT {message} FROM (SELECT count(*) copies, coalesce(sum({checksum}), 0) total FROM {table}) found"
        f" WHERE copies <> {total.count} OR total <> {total.checksum}"
    )


def _lost_columns(facts: Facts) -> dict[TableName, Collection[str] | None]:
    """Return the columns that must return, for each table and partition. None stands for the whole table."""
    found: dict[TableName, Collection[str] | None] = {}
    for each in facts.differences:
        before, after, live = (it.get(each.name) for it in (facts.before, facts.after, facts.live))
        if before and not after and not live:
            found |= {it.name: None for it in before.tree}
        elif before and after and live:
            lost = {
                it for it in before.names if it not in after.names and (each.name, it) not in facts.renamed
            }
            found |= {it.name: lost for it in live.tree}
    return found


def _is_lost(definition: Definition, lost: Mapping[TableName, Collection[str] | None]) -> bool:
    if definition.table is None or definition.table not in lost:
        return False
    columns = lost[definition.table]
    return columns is None or not definition.columns.isdisjoint(columns)
