"""`sixfold undo` and `restore-table`: take back a mistake, and keep everything else."""

import json
import secrets
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from typing import Annotated, Any

import typer

from proto.control_pb2 import DeleteClusterRequest, ForkVolumeReply, ForkVolumeRequest
from sixfold.client_programs import print_notice
from sixfold.comparison.compare import TableDifference, other_differences
from sixfold.control_client import SLOW_S_MAX
from sixfold.display.command_hints import command
from sixfold.display.differences import difference_json, printable, summary_lines
from sixfold.display.disabled import AsJson, text_output
from sixfold.display.output import console, counted, print_lines
from sixfold.display.progress import ProgressLine
from sixfold.errors import CommandFailed
from sixfold.history.past import Database, Past, State, open_past
from sixfold.history.selection import Tables, find_table, select_tables
from sixfold.history.undo_script import UndoScript
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir
from sixfold.parsing.times import format_time_us, parse_time_us
from volume.errors import VolumeError
from volume.ids import MAIN_VOLUME


def undo(
    at: Annotated[str, typer.Option(metavar="TIME", help="The last time before the mistake.")],
    to: Annotated[str, typer.Option(metavar="TIME", help="The first time after the mistake.")],
    tables: Tables = None,
    apply: Annotated[
        bool, typer.Option("--apply", help="Take a snapshot, and run the SQL in one transaction.")
    ] = False,
    skip_changed: Annotated[
        bool, typer.Option("--skip-changed", help="Keep the rows that have changed since, and undo the rest.")
    ] = False,
    database: Database = None,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
    as_json: AsJson = False,
) -> None:
    """Print or run the SQL that reverses all commits in a span. Later commits stay.

    `sixfold when` finds the span. If one of the rows has changed since, or a
    foreign key would break, nothing is changed. Only rows are restored, not the
    schema.
    """
    old, new = State(cluster, parse_time_us(at)), State(cluster, parse_time_us(to))
    if old.time_us >= new.time_us:
        raise typer.BadParameter("--at must be before --to")
    with open_past(cluster, dir, control, database) as past, ExitStack() as stack:
        script, differences = _prepare(past, old, new, tables or [], stack)
        with text_output(as_json=as_json or not apply):
            print_lines(summary_lines(differences) or ["No rows changed in that span."])
            _report_conflicts(script, skip=skip_changed)
            print_lines([printable(f"The undo also restores {each}.") for each in script.related])
            snapshot = _apply(past, cluster, script) if apply and not script.is_empty else ""
            if snapshot:
                console.out(
                    f"Reversed the changes of {counted(script.rows, 'row')}. Later commits were kept."
                )
                how = command("delete", snapshot, dir=dir, control=control)
                console.out(f"A snapshot has the state before the undo. To delete it: {how}")
            elif not script.is_empty:
                console.out("Nothing was changed. Add --apply to run the SQL.")
        result = {
            "cluster": cluster,
            "tables": list(map(difference_json, differences)),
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
    past: Past, old: State, new: State, tables: list[str], stack: ExitStack
) -> tuple[UndoScript, list[TableDifference]]:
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
        notices = []
        if not tables and engine.schema_text(sides[0]) != engine.schema_text(sides[1]):
            notices.append(
                "the schema changed in that span too, which undo does not reverse; see `sixfold diff`"
            )
        script = stack.enter_context(closing(UndoScript(engine.undo_dialect(before, after, live), live)))
        only = select_tables(engine, before, after, tables)
        differences = script.build(before, after, only, progress.show_table)
        if not tables and (others := other_differences(before, after)):
            notices.append(
                f"other data changed in that span too: {', '.join(others)}. Undo refreshes no view, and of large"
                " objects it restores only deleted ones that restored rows refer to"
            )
    script.notices += notices
    for each in script.notices:
        _notify(each)
    return script, differences


def _notify(notice: str) -> None:
    print_notice(printable(notice))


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
            past.client.ask(ForkVolumeRequest(volume=cluster, name=snapshot), ForkVolumeReply, SLOW_S_MAX)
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


def restore_table(
    table: Annotated[str, typer.Argument(metavar="TABLE", help="The table, as NAME or SCHEMA.NAME.")],
    at: Annotated[str, typer.Option(metavar="TIME", help="A time at which the table was intact.")],
    new_name: Annotated[
        str | None,
        typer.Option(
            "--as", metavar="NAME", help="Restore a copy with this name, without foreign keys and triggers."
        ),
    ] = None,
    database: Database = None,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
    as_json: AsJson = False,
) -> None:
    """Bring one table back from a point in time, with its indexes.

    The command never replaces a table. If the name is in use, choose another
    one with --as.
    """
    state = State(cluster, parse_time_us(at))
    with open_past(cluster, dir, control, database) as past:
        writer = past.writer_of(cluster)
        with past.opened(state) as (clone,):
            with past.engine.reader(clone) as then, past.engine.reader(writer) as now:
                tables, taken = then.tables(), now.tables()
            found = tables[find_table(table, tables, "at that time")]
            name = found.name._replace(name=new_name or found.name.name)
            if name in taken:
                raise CommandFailed(
                    f"{name} exists: choose another name with --as, or reverse changes to its rows with"
                    " `sixfold undo`"
                )
            notices = [f"{found.name} is unlogged, so its rows have no history"] if found.unlogged else []
            try:
                past.engine.restore_table(clone, writer, found, name, notices.append)
            finally:
                for each in notices:
                    _notify(each)
    with text_output(as_json=as_json):
        copy = f" as {name}" if name != found.name else ""
        console.out(f"Restored {found.name} from {format_time_us(clone.time_us)}{copy}.")
    if as_json:
        result = {
            "cluster": cluster,
            "schema": name.schema,
            "table": name.name,
            "time_s": clone.time_us / 1e6,
            "notices": notices,
        }
        typer.echo(json.dumps(result))
