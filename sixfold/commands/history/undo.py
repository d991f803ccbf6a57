"""Prints or runs the SQL that reverses the commits between two states."""

import json
import secrets
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import asdict
from typing import Any

from operations.comparison.compare import TableDifference, other_differences
from operations.comparison.text import difference_json, printable, summary_lines
from operations.deployment.control_client import SLOW_S_MAX
from operations.errors import CommandFailed
from operations.history.engine import Transactions
from operations.history.past import Past
from operations.history.selection import select_tables
from operations.history.sides import Chosen, opened_sides
from operations.history.undo_run import UndoRun
from operations.history.undo_script import UndoScript
from operations.reporting import command, notice
from operations.text import counted, some_of
from proto.clusters_pb2 import MakeClusterReply, MakeSnapshotRequest
from proto.control_pb2 import DeleteClusterRequest
from sixfold.display.output import console, print_lines, text_output
from sixfold.display.progress import ProgressLine
from volume.errors import VolumeError


def undo_span(
    past: Past,
    chosen: Chosen,
    tables: list[str],
    *,
    apply: bool,
    merge: bool,
    skip_changed: bool,
    max_transactions: int | None,
    all_transactions: bool,
    as_json: bool,
) -> None:
    cluster = chosen.cluster
    with ExitStack() as stack:
        script, differences, transactions = _prepare(
            past, chosen, tables, max_transactions, stack, merge=merge
        )
        with text_output(as_json=as_json or not apply):
            print_lines(summary_lines(differences))
            if not script.schema.restored and not any(each.rows_differ for each in differences):
                console.out("No rows changed in that span.")
            _report_conflicts(script, merge=merge, skip=skip_changed)
            print_lines([printable(f"The undo also restores {each}.") for each in script.related])
            applies = apply and not script.is_empty
            if applies and not (chosen.named or max_transactions or all_transactions):
                _check_limit(transactions, 1)
            snapshot = _apply(past, cluster, script) if applies else ""
            if snapshot:
                console.out(
                    f"Reversed the changes of {counted(script.rows, 'row')}. Later commits were kept."
                )
                how = command("snapshots delete", snapshot, dir=past.dir, control=past.control)
                console.out(f"A snapshot has the state before the undo. To delete it: {how}")
            elif not script.is_empty:
                console.out("Nothing was changed. Add --apply to run the SQL.")
            console.out(f"{script.compared} The span has {transactions}.")
        result = {
            "cluster": cluster,
            "tables": list(map(difference_json, differences)),
            "compared": asdict(script.compared),
            "transactions": transactions._asdict(),
            "rows": script.rows,
            "skipped": script.conflicts,
            "related": script.related,
            "notices": script.notices,
            "applied": bool(snapshot),
            "snapshot": snapshot,
        }
        sql = iter(()) if apply else script.text()
        sys.stdout.buffer.writelines(each.encode() for each in (_with_sql(result, sql) if as_json else sql))


def _prepare(
    past: Past,
    chosen: Chosen,
    tables: list[str],
    max_transactions: int | None,
    stack: ExitStack,
    *,
    merge: bool,
) -> tuple[UndoScript, list[TableDifference], Transactions]:
    engine, writer = past.engine, past.writer_of(chosen.cluster)
    with (
        opened_sides(past, chosen, tables, merge=merge) as sides,
        engine.reader(sides[0]) as before,
        engine.reader(sides[1]) as after,
        engine.reader(writer) as live,
        ProgressLine() as progress,
    ):
        if len({each.login.database for each in (*sides, writer)}) > 1:
            raise CommandFailed("the default database was dropped or renamed: choose one with --database")
        transactions = chosen.transactions(past, sides)
        if max_transactions:
            _check_limit(transactions, max_transactions)
        script = stack.enter_context(
            closing(UndoScript(engine.undo_dialect(before, after, live), live, merge=merge))
        )
        only, left_out = select_tables(engine, sides, (before, after), tables)
        differences = script.build(before, after, only, progress.show_table, sides[0])
        notices = []
        if script.schema.restored:
            notices.append(
                "if that span changed the schema in other ways too, those stay; see `sixfold diff`"
            )
        elif engine.schema_text(sides[0]) != engine.schema_text(sides[1]):
            notices.append(
                "the schema changed in that span too, which undo does not reverse; see `sixfold diff`"
            )
        if not tables and (others := other_differences(before, after)):
            notices.append(
                f"other data changed in that span too: {', '.join(others)}. Undo refreshes no view, and of large"
                " objects it restores only deleted ones that restored rows refer to"
            )
    script.notices += notices
    for each in script.notices:
        notice(printable(each))
    script.notices += left_out
    return script, differences, transactions


def _check_limit(transactions: Transactions, limit: int) -> None:
    if transactions.exceeds(limit):
        raise CommandFailed(
            f"nothing was undone, because that span has {transactions}, and an undo reverses those of other"
            " clients too. Check it with `sixfold diff --rows`. If the mistake made every change, or every change"
            " of the tables that you choose with --table, repeat the undo with --all-transactions. Otherwise"
            " `sixfold when` finds the IDs for --transaction"
        )


def _report_conflicts(script: UndoScript, *, merge: bool, skip: bool) -> None:
    if not script.conflicts:
        return
    rows, columns = script.changed_again, printable(some_of(sorted(script.conflicting_columns)))
    if merge and columns:
        later, verb = f"later, in {columns}", "Keeping the values of"
        advice = "--skip-changed to keep those values, and undo the rest"
    else:
        later, verb, advice = "later", "Skipping", "--skip-changed to undo only the other rows"
    if not skip:
        merging = "" if merge else "--merge to accept later changes of other columns, or "
        raise CommandFailed(
            f"nothing was undone, because {rows.count} of these rows changed again {later}: {rows}. Add"
            f" {merging}{advice}"
        )
    console.out(f"{verb} {counted(rows.count, 'row')} that changed again {later}: {rows}")
    if not merge:
        notice("--merge would also undo those in which only other columns changed.")


def _apply(past: Past, cluster: str, script: UndoScript) -> str:
    """Take a snapshot, run the script, and return the snapshot's name."""
    snapshot = f"before-undo-{time.strftime('%Y%m%d-%H%M%S')}-{secrets.token_hex(2)}"
    request = MakeSnapshotRequest(source=cluster, name=snapshot)
    undo = UndoRun(past.engine, past.writer_of(cluster), script)
    try:
        undo.run(lambda: past.client.ask(request, MakeClusterReply, SLOW_S_MAX))
    except CommandFailed as error:
        if undo.may_have_committed:
            raise CommandFailed(f"{error}. The snapshot {snapshot} has the state before it") from error
        raise
    finally:
        if not undo.may_have_committed:
            with suppress(VolumeError):
                past.client.change(DeleteClusterRequest(name=snapshot))
    return snapshot


def _with_sql(result: dict[str, Any], sql: Iterator[str]) -> Iterator[str]:
    """Yield the JSON object in parts, so that a long script needs no memory."""
    yield json.dumps(result).removesuffix("}") + ', "sql": "'
    yield from (json.dumps(each)[1:-1] for each in sql)
    yield '"}\n'
