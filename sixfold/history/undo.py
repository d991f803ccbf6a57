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
from operations.history.past import Past, State
from operations.history.selection import select_tables
from operations.history.undo_script import UndoScript
from operations.reporting import command, notice
from operations.text import counted
from proto.clusters_pb2 import MakeClusterReply, MakeSnapshotRequest
from proto.control_pb2 import DeleteClusterRequest
from sixfold.display.output import console, print_lines, text_output
from sixfold.display.progress import ProgressLine
from volume.errors import VolumeError


def undo_span(
    past: Past,
    old: State,
    new: State,
    tables: list[str],
    *,
    apply: bool,
    merge: bool,
    skip_changed: bool,
    max_transactions: int | None,
    as_json: bool,
) -> None:
    with ExitStack() as stack:
        script, differences, transactions = _prepare(
            past, old, new, tables, max_transactions, stack, merge=merge
        )
        with text_output(as_json=as_json or not apply):
            print_lines(summary_lines(differences))
            if not any(each.rows_differ for each in differences):
                console.out("No rows changed in that span.")
            _report_conflicts(script, skip=skip_changed)
            print_lines([printable(f"The undo also restores {each}.") for each in script.related])
            snapshot = _apply(past, old.source, script) if apply and not script.is_empty else ""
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
            "cluster": old.source,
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
    old: State,
    new: State,
    tables: list[str],
    max_transactions: int | None,
    stack: ExitStack,
    *,
    merge: bool,
) -> tuple[UndoScript, list[TableDifference], Transactions]:
    engine, writer = past.engine, past.writer_of(old.source)
    with (
        past.opened(old, new) as sides,
        engine.reader(sides[0]) as before,
        engine.reader(sides[1]) as after,
        engine.reader(writer) as live,
        ProgressLine() as progress,
    ):
        if len({each.login.database for each in (*sides, writer)}) > 1:
            raise CommandFailed("the default database was dropped or renamed: choose one with --database")
        transactions = past.transactions_between(*sides)
        if max_transactions and transactions.exceeds(max_transactions):
            raise CommandFailed(
                f"nothing was undone, because that span has {transactions}, and an undo reverses all of them."
                " Check it with `sixfold diff --rows`. If the mistake made every change, or every change of the"
                " tables that you choose with --table, repeat the undo without --max-transactions"
            )
        notices = []
        if engine.schema_text(sides[0]) != engine.schema_text(sides[1]):
            notices.append(
                "the schema changed in that span too, which undo does not reverse; see `sixfold diff`"
            )
        script = stack.enter_context(
            closing(UndoScript(engine.undo_dialect(before, after, live), live, merge=merge))
        )
        only, left_out = select_tables(engine, sides, (before, after), tables)
        differences = script.build(before, after, only, progress.show_table)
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


def _report_conflicts(script: UndoScript, *, skip: bool) -> None:
    if not script.conflicts:
        return
    rows = ", ".join(script.first_conflicts) + (
        ", ..." if script.conflicts > len(script.first_conflicts) else ""
    )
    if not skip:
        raise CommandFailed(
            f"nothing was undone, because {script.conflicts} of these rows changed again later: {rows}. Add"
            " --skip-changed to undo only the other rows"
        )
    console.out(f"Skipping {counted(script.conflicts, 'row')} that changed again later: {rows}")


def _apply(past: Past, cluster: str, script: UndoScript) -> str:
    """Take a snapshot, run the script, and return the snapshot's name."""
    engine = past.engine
    snapshot = f"before-undo-{time.strftime('%Y%m%d-%H%M%S')}-{secrets.token_hex(2)}"
    is_committing = False
    try:
        with engine.connect(past.writer_of(cluster)) as connection:
            past.client.ask(MakeSnapshotRequest(source=cluster, name=snapshot), MakeClusterReply, SLOW_S_MAX)
            for statement in script.statements():
                engine.execute(connection, statement)
            is_committing = True
            engine.execute(connection, "COMMIT")
    except engine.ERROR as error:
        if not is_committing:
            raise CommandFailed(f"nothing was undone: {engine.error_text(error)}") from error
        raise CommandFailed(
            f"the undo may or may not have been committed: {engine.error_text(error)}. Repeating the command is"
            f" safe. The snapshot {snapshot} has the state before it"
        ) from error
    finally:
        if not is_committing:
            with suppress(VolumeError):
                past.client.change(DeleteClusterRequest(name=snapshot))
    return snapshot


def _with_sql(result: dict[str, Any], sql: Iterator[str]) -> Iterator[str]:
    """Yield the JSON object in parts, so that a long script needs no memory."""
    yield json.dumps(result).removesuffix("}") + ', "sql": "'
    yield from (json.dumps(each)[1:-1] for each in sql)
    yield '"}\n'
