"""Previews or applies the undo of a part of a cluster's history."""

import secrets
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import asdict, dataclass, field
from typing import Any

from clients.deployment.control_client import SLOW_S_MAX
from cluster.errors import CommandFailed
from operations.comparison.compare import Progress, TableDifference, other_differences
from operations.comparison.coverage import Compared
from operations.comparison.text import difference_json
from operations.history.engine import Transactions
from operations.history.past import Past, State
from operations.history.selection import select_tables
from operations.history.sides import Chosen, opened_sides
from operations.history.undo.facts import UndoOptions
from operations.history.undo.run import Conflicts, Outcome, OutcomeUnknown, UndoRun
from operations.history.undo.script import UndoScript
from proto.clusters_pb2 import MakeClusterReply, MakeSnapshotRequest
from proto.control_pb2 import DeleteClusterRequest
from volume.errors import VolumeError


@dataclass(slots=True)
class UndoReport:
    """What an undo has done, or would do."""

    cluster: str
    differences: list[TableDifference]
    sample: list[dict[str, Any]]
    """The first changed rows, as `diff --rows --json` prints them."""
    compared: Compared
    transactions: Transactions
    related: list[str]
    """What it restores besides rows."""
    notices: list[str]
    left_out: list[str]
    """The notices about tables that were not compared, which have been reported already."""
    rows: int = 0
    conflicts: Conflicts = field(default_factory=Conflicts)
    snapshot: str = ""
    """The name of the snapshot that has the state before the undo. Empty if nothing was changed."""

    @property
    def is_empty(self) -> bool:
        return not (self.rows or self.related)

    def as_json(self) -> dict[str, Any]:
        return {
            "cluster": self.cluster,
            "tables": list(map(difference_json, self.differences)),
            "compared": asdict(self.compared),
            "transactions": self.transactions._asdict(),
            "rows": self.rows,
            "skipped": self.conflicts.rows.count,
            "related": self.related,
            "notices": self.notices + self.left_out,
            "applied": bool(self.snapshot),
            "snapshot": self.snapshot,
        }


def preview_undo(past: Past, chosen: Chosen, options: UndoOptions) -> UndoReport:
    """Change nothing. Raises CommandFailed, which may be ChangedAgain, if the undo would fail."""
    with prepared_undo(past, chosen, options) as undo:
        return undo.preview()


def apply_undo(past: Past, chosen: Chosen, options: UndoOptions) -> UndoReport:
    """Take a snapshot, and undo. Raises CommandFailed, which may be ChangedAgain."""
    with prepared_undo(past, chosen, options) as undo:
        return undo.apply()


class Undo:
    """An undo that is planned. Call either `preview` or `apply`, which completes the report."""

    def __init__(self, past: Past, chosen: Chosen, script: UndoScript, report: UndoReport) -> None:
        self._past, self._chosen, self.script, self.report = past, chosen, script, report

    def preview(self) -> UndoReport:
        return self._reported(self._rehearse()) if not self.script.is_empty else self.report

    def apply(self) -> UndoReport:
        past, options, cluster = self._past, self.script.options, self._chosen.cluster
        if self.script.is_empty:
            return self.report
        if not (self._chosen.named or options.max_transactions or options.all_transactions):
            _check_limit(self.report.transactions, 1)
        if self.script.needs_rehearsal:
            self._rehearse()
        snapshot = f"before-undo-{time.strftime('%Y%m%d-%H%M%S')}-{secrets.token_hex(2)}"
        request = MakeSnapshotRequest(source=cluster, name=snapshot)
        run, is_needed = UndoRun(past.engine, past.writer_of(cluster), self.script), True
        try:
            self._reported(run.run(lambda: past.client.ask(request, MakeClusterReply, SLOW_S_MAX)))
            is_needed = not self.report.is_empty
        except CommandFailed as error:
            if run.may_have_committed:
                raise OutcomeUnknown(f"{error}. The snapshot {snapshot} has the state before it") from error
            raise
        finally:
            if not (run.may_have_committed and is_needed):
                with suppress(VolumeError):
                    past.client.change(DeleteClusterRequest(name=snapshot))
        self.report.snapshot = snapshot if is_needed else ""
        return self.report

    def _rehearse(self) -> Outcome:
        with self._past.opened(State(self._chosen.cluster)) as [clone]:
            return UndoRun(self._past.engine, clone, self.script, is_rehearsal=True).run()

    def _reported(self, outcome: Outcome) -> UndoReport:
        self.report.rows, self.report.conflicts = outcome.rows, outcome.conflicts
        self.report.notices += outcome.notices
        return self.report


@contextmanager
def prepared_undo(
    past: Past, chosen: Chosen, options: UndoOptions, progress: Progress | None = None
) -> Iterator[Undo]:
    """Read the history, and plan. The clones are gone when the block begins."""
    engine, writer = past.engine, past.writer_of(chosen.cluster)
    with ExitStack() as stack:
        with (
            opened_sides(
                past, chosen, options.tables, merge=options.merge, ignored=options.ignored_columns
            ) as sides,
            engine.reader(sides[0]) as before,
            engine.reader(sides[1]) as after,
            engine.reader(writer) as live,
        ):
            if len({each.login.database for each in (*sides, writer)}) > 1:
                raise CommandFailed("the default database was dropped or renamed: choose one with --database")
            transactions = chosen.transactions(past, sides)
            if options.max_transactions and not options.all_transactions:
                _check_limit(transactions, options.max_transactions)
            script = stack.enter_context(closing(UndoScript(engine, before, after, live, options)))
            only, left_out = select_tables(engine, sides, (before, after), options.tables)
            script.build(only, sides[0], progress)
            reading, notices = script.reading, script.additions.notices
            facts = reading.facts
            if facts.dropped_schemas or any(
                each.only_in or each.columns_differ for each in facts.differences
            ):
                notices.append(
                    "if that span changed the schema in other ways too, those stay; see `sixfold diff`"
                )
            elif engine.schema_text(sides[0]) != engine.schema_text(sides[1]):
                notices.append(
                    "the schema changed in that span too, which undo does not reverse; see `sixfold diff`"
                )
            if not options.tables and (others := other_differences(before, after)):
                notices.append(
                    f"other data changed in that span too: {', '.join(others)}. Undo refreshes no view, and of"
                    " large objects it restores only deleted ones that restored rows refer to"
                )
        report = UndoReport(
            chosen.cluster,
            facts.differences,
            reading.sample,
            reading.compared,
            transactions,
            script.additions.restored,
            notices,
            left_out,
        )
        yield Undo(past, chosen, script, report)


def _check_limit(transactions: Transactions, limit: int) -> None:
    if transactions.exceeds(limit):
        raise CommandFailed(
            f"nothing was undone, because that span has {transactions}, and an undo reverses those of other"
            " clients too. Check it with `sixfold diff --rows`. If the mistake made every change, or every change"
            " of the tables that you choose with --table, repeat the undo with --all-transactions. Otherwise"
            " `sixfold when` finds the IDs for --transaction"
        )
