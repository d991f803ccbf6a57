"""`sixfold load`: prints a cluster's database load by wait event and statement, and its current sessions."""

import json
import time
from typing import Annotated, Final

import typer

from clients.as_json import json_object
from cluster.errors import CommandFailed
from cluster.load import KEEP_S
from operations.times import parse_past_s
from proto import load_pb2 as pb
from sixfold.display.load import print_load, print_sessions
from sixfold.display.output import console
from sixfold.options import AsJson, Cluster, Deployment, complete_instance
from volume.ids import MAIN_VOLUME

_ASK_S_MAX: Final = 10.0


def load(
    deployment: Deployment,
    since: Annotated[
        str, typer.Option(metavar="TIME", help="The start of the time range, within the last 24 hours.")
    ] = "5 minutes ago",
    until: Annotated[
        str | None, typer.Option(metavar="TIME", help="The end of the time range. Default: now.")
    ] = None,
    instance: Annotated[
        str, typer.Option(metavar="NAME", autocompletion=complete_instance, help="Show only this instance.")
    ] = "",
    top: Annotated[int, typer.Option(metavar="N", min=1, max=200, help="Show this many statements.")] = 10,
    sessions: Annotated[bool, typer.Option("--sessions", help="Also list all current sessions.")] = False,
    as_json: AsJson = False,
    cluster: Cluster = MAIN_VOLUME,
) -> None:
    """Show the database load by wait event and statement, and the sessions that block others.

    The load is the average number of active sessions, as in Aurora's Performance Insights.

    Example:
        sixfold load --since '1 hour ago'
    """
    since_s = max(parse_past_s(since), time.time() - KEEP_S)
    until_s = parse_past_s(until) if until else time.time()
    if since_s >= until_s:
        raise CommandFailed("--until must be after --since, and within the last 24 hours")
    request = pb.GetLoadRequest(
        cluster=cluster, instance=instance, since_s=since_s, until_s=until_s, sessions=True
    )
    with deployment.connect() as client:
        reply = client.ask(request, pb.GetLoadReply, _ASK_S_MAX)
    del reply.statements[top:]
    if as_json:
        for wait in (found := json_object(reply))["waits"]:
            del wait["series"]
        print(json.dumps(found, indent=2))
        return
    print_load(instance or cluster, reply)
    print_sessions(reply, all_of_them=sessions)
    for problem in reply.problems:
        console.out(f"{problem.instance}: {problem.reason}.")
