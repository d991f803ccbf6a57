"""The SQL that writes the old rows of one table. stage.py has the names, and plan.py decides the order."""

from collections.abc import Iterator, Sequence

from operations.comparison.tables import ForeignKey
from operations.history.undo import stage as rows
from operations.history.undo.conflicts import Decider
from operations.history.undo.dialect import Additions, Join
from operations.history.undo.plan import Step
from operations.history.undo.stage import LIVE, NEW, OLD, Stage, any_of


def inserting(stage: Stage, *conditions: str, postponed: Sequence[str] = ()) -> str:
    stored = [column.name for column in stage.change.old.columns if not column.generated]
    values = stage.values(stored, OLD) | dict.fromkeys(postponed, "NULL")
    query = stage.select(", ".join(values.values()), rows.OLD_ROWS, *conditions)
    return stage.sql.insert(stage.sql.name(*stage.table.name), list(values), query)


class Writes:
    """The statements for one table that exists. The methods are in the order of the script."""

    def __init__(self, decider: Decider, additions: Additions) -> None:
        self._decider, self._stage, self._sql = decider, decider.stage, decider.stage.sql
        self._change, self._assigned = decider.plan.change, decider.plan.assigned
        self._hidden = additions.hidden

    def merging(self) -> Iterator[str]:
        """Put the later values of merged rows among the old ones, so that one UPDATE writes all rows."""
        stage = self._stage
        for name in self._assigned:
            join = stage.join(rows.ALL_VERSIONS, rows.IS_WRITTEN, stage.differ([name], LIVE, NEW))
            yield self._sql.update(OLD, stage.values([name], LIVE), join)

    def filling(self) -> Iterator[str]:
        """Give the dropped columns their old values. Other rows keep the default."""
        if old := self._stage.values(self._change.lost, OLD):
            values = {self._hidden.get((self._change.name, name), name): old[name] for name in old}
            yield self._assign(values, rows.OLD_IN_TARGET, self._decider.gets_values)

    def writing(self, step: Step, cascading: dict[str, ForeignKey]) -> list[str]:
        """Return the write, after what must precede it. `cascading` has the keys whose cascades nothing counts."""
        stage = self._stage
        if step.verb == "INSERT":
            is_missing = any_of([rows.WAS_INSERTED, f"{OLD}.{rows.COPY} >= {rows.AFTER}"])
            return [inserting(stage, rows.IS_WRITTEN, is_missing, postponed=step.postponed)]
        if step.verb == "LINK":
            values = stage.values(step.postponed, OLD)
            return [self._assign(values, rows.OLD_IN_TARGET, rows.IS_WRITTEN, rows.WAS_DELETED)]
        keys = {alias: key for alias, key in cascading.items() if key.parent.table == step.table}
        if step.verb == "DELETE":
            join = stage.join(
                rows.NEW_IN_TARGET if stage.key else rows.COPIES_IN_TARGET, rows.IS_WRITTEN, rows.WAS_INSERTED
            )
            guards = [self._refusing_cascade(alias, key, join) for alias, key in keys.items()]
            return [*guards, *self._sql.delete(stage.target, join, by_checksum=not stage.key)]
        conditions, guards = (rows.IS_WRITTEN, rows.WAS_UPDATED), []
        for alias, key in keys.items():
            if changed := sorted(self._change.columns.intersection(key.parent.columns)):
                join = stage.join(rows.OLD_IN_TARGET, *conditions, stage.differ(changed, stage.target, OLD))
                guards.append(self._refusing_cascade(alias, key, join))
        # A column that has returned may have ON UPDATE too.
        values = stage.values(self._change.lost, stage.target) | stage.values(self._assigned, OLD)
        return [*guards, self._assign(values, rows.OLD_IN_TARGET, *conditions)]

    def _refusing_cascade(self, alias: str, key: ForeignKey, parents: Join) -> str:
        stage, sql = self._stage, self._sql
        refers = stage.equal(
            alias, key.child.columns, stage.target, stage.table.columns_named(key.parent.columns)
        )
        join = Join(
            {**parents.sources, alias: sql.name(*key.child.table)}, f"{parents.condition} AND {refers}"
        )
        message = sql.text(f"the foreign key {key.name} would change other rows of {key.child.table}")
        return sql.refuse(stage.query(message, join))

    def _assign(self, values: dict[str, str], join: Sequence[str], *conditions: str) -> str:
        """Return an UPDATE that changes no other columns, not even those that have ON UPDATE."""
        stage = self._stage
        kept = stage.values(sorted(self._change.rules.automatic), stage.target)
        return self._sql.update(stage.target, kept | values, stage.join(join, *conditions))
