"""Asks the engine whether the written values are the old ones. It enforces its constraints itself."""

from collections.abc import Iterator

from operations.history.undo import stage as rows
from operations.history.undo.facts import Total
from operations.history.undo.plan import TablePlan
from operations.history.undo.stage import LIVE, OLD, Stage


def of_total(stage: Stage, alias: str, total: Total, names: list[str]) -> str:
    """Fail unless the rows have the checksums that their own server has computed."""
    sums = (
        f"SELECT count(*) copies, coalesce(sum({stage.checksum(names)}), 0) total FROM {stage.names[alias]}"
    )
    differs = f"copies <> {total.count} OR total <> {total.checksum}"
    return stage.sql.refuse(f"SELECT {_message(stage)} FROM ({sums}) found WHERE {differs}")


def of_rows(plan: TablePlan, stage: Stage) -> Iterator[str]:
    """Yield the statements that fail unless the written rows have the planned values."""
    change = plan.change

    def refusing(names: list[str], *conditions: str) -> str:
        differs = stage.differ(names, stage.target, OLD)
        return stage.sql.refuse(stage.select(_message(stage), rows.OLD_IN_TARGET, *conditions, differs))

    if not stage.key:
        yield from (f"DELETE FROM {stage.names[LIVE]}", stage.counting_copies())
        yield stage.sql.refuse(
            f"SELECT {_message(stage)} FROM {stage.names[rows.STATE]} {rows.STATE}"
            f" LEFT JOIN {stage.names[LIVE]} {LIVE} USING ({rows.NUMBER})"
            f" WHERE {rows.IS_WRITTEN} AND coalesce({LIVE}.{rows.COPY}, 0) <> {rows.BEFORE}"
        )
    elif change.deleted:
        yield refusing(change.old.names, rows.WAS_DELETED, rows.IS_WRITTEN)
    if change.updated and (written := [*plan.assigned, *change.lost]):
        computed = [column.name for column in change.old.columns if column.generated]
        has_ignored = change.columns.difference(plan.assigned, computed)
        yield refusing(written if has_ignored else written + computed, rows.WAS_UPDATED, rows.IS_UNCHANGED)


def _message(stage: Stage) -> str:
    computed = " or ".join(column.name for column in stage.change.old.columns if column.generated)
    what = f"values, or the generated column {computed}" if computed else "values"
    return stage.sql.text(f"{what} of {stage.change.name} cannot be written exactly")
