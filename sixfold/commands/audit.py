"""`sixfold audit`: prints the audit log of changes and denied requests."""

import json
from typing import Annotated

import typer

from clients.as_json import json_object
from proto import rights_pb2 as pb
from sixfold.options import DEFAULT_DIR, Control, Dir, connect
from sixfold.parsing.times import format_time, parse_past_s


def audit(
    since: Annotated[
        str | None,
        typer.Option(
            metavar="TIME",
            help="Show entries since this time, such as '10:05', 'yesterday 14:00' or '2 hours'.",
        ),
    ] = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print JSON.")] = False,
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
) -> None:
    """Show the audit log: the time, caller, source and result of each change and each denied request."""
    request = pb.GetAuditRequest(since_s=parse_past_s(since) if since else 0)
    with connect(dir, control) as client:
        lines = client.ask(request, pb.GetAuditReply).line
    if as_json:
        print(json.dumps([json_object(each) for each in lines], indent=2))
    else:
        print("\n".join(map(_format_entry, lines)) or "The audit log has no matching entries.")


def _format_entry(line: pb.Line) -> str:
    what = f"{line.via}: {line.what}" if line.via else line.what
    result = line.result + f" {line.count} times" * (line.count > 1) + f": {line.reason}" * bool(line.reason)
    who = line.who or "(unauthenticated)"
    return f"{format_time(line.time_s)}  {who}  {line.address or '-'}  {what}  {result}"
