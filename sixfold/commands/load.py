"""`sixfold load`: prints a cluster's database load by wait event and statement, and its current sessions."""

import json
import time
from collections.abc import Iterable
from typing import Annotated, Final

import typer
from rich.table import Table
from rich.text import Text

from clients.as_json import json_object
from cluster.load import KEEP_S
from proto import load_pb2 as pb
from sixfold.display.output import console, counted, new_table
from sixfold.errors import CommandFailed
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, connect
from sixfold.parsing.times import format_time, parse_past_s
from volume.ids import MAIN_VOLUME

_ASK_S_MAX: Final = 10.0


def load(
    since: Annotated[
        str, typer.Option(metavar="TIME", help="The start of the time range, within the last 24 hours.")
    ] = "5 minutes ago",
    until: Annotated[
        str | None, typer.Option(metavar="TIME", help="The end of the time range. Default: now.")
    ] = None,
    instance: Annotated[str, typer.Option(metavar="NAME", help="Show only this instance.")] = "",
    top: Annotated[int, typer.Option(metavar="N", min=1, max=200, help="Show this many statements.")] = 10,
    sessions: Annotated[bool, typer.Option("--sessions", help="Also list all current sessions.")] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print JSON.")] = False,
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
    cluster: Cluster = MAIN_VOLUME,
) -> None:
    """Show the database load by wait event and statement, and the sessions that block others.

    The load is the average number of active sessions, as in Aurora's Performance Insights.
    """
    since_s = max(parse_past_s(since), time.time() - KEEP_S)
    until_s = parse_past_s(until) if until else time.time()
    if since_s >= until_s:
        raise CommandFailed("--until must be after --since, and within the last 24 hours")
    request = pb.GetLoadRequest(
        cluster=cluster, instance=instance, since_s=since_s, until_s=until_s, sessions=True
    )
    with connect(dir, control) as client:
        reply = client.ask(request, pb.GetLoadReply, _ASK_S_MAX)
    del reply.statements[top:]
    if as_json:
        for wait in (found := json_object(reply))["waits"]:
            del wait["series"]
        print(json.dumps(found, indent=2))
        return
    _print_load(instance or cluster, reply)
    _print_sessions(reply, all_of_them=sessions)
    for problem in reply.problems:
        console.out(f"{problem.instance}: {problem.reason}.")


def _print_load(name: str, reply: pb.GetLoadReply) -> None:
    span = f"from {format_time(reply.since_s)} to {format_time(reply.until_s)}"
    if not reply.waits:
        console.out(f"No active session of {name} was sampled {span}.")
        return
    console.out(f"{name} had {reply.load:.2f} active sessions on average {span}.")

    def amounts(load: float) -> tuple[str, str]:
        return f"{load:8.2f}", f"{load / reply.load:5.0%}"

    waits = ((*amounts(each.load), each.wait) for each in reply.waits)
    console.print(_table(("sessions", "share", "waits for"), waits))
    statements = ((*amounts(each.load), each.wait, each.statement or "(others)") for each in reply.statements)
    console.print(_table(("sessions", "share", "waits for", "statement"), statements))


def _print_sessions(reply: pb.GetLoadReply, *, all_of_them: bool) -> None:
    blockers = {(each.instance, id) for each in reply.sessions for id in each.blocked_by}
    shown = [it for it in reply.sessions if all_of_them or it.blocked_by or (it.instance, it.id) in blockers]
    if all_of_them:
        console.out(f"Now: {counted(len(shown), 'session')}.")
    elif shown:
        console.out(
            f"Now: {counted(sum(bool(each.blocked_by) for each in shown), 'session')} blocked by locks."
        )
    rows = [
        (
            *(each.instance, str(each.id), each.user, each.database, each.wait or each.state),
            *(f"{each.seconds:.0f} s", ", ".join(map(str, each.blocked_by)), each.statement),
        )
        for each in shown
    ]
    if rows:
        headings = ("instance", "session", "user", "database", "state", "for", "blocked by", "statement")
        console.print(_table(headings, rows))


def _table(headings: Iterable[str], rows: Iterable[Iterable[str]]) -> Table:
    """Build a table of users' text, in which neither markup nor a terminal's control characters take effect."""
    table = new_table(*headings)
    for column in table.columns:
        column.overflow = "fold"
    for row in rows:
        table.add_row(*(Text("".join(it if it.isprintable() else "?" for it in cell)) for cell in row))
    return table
