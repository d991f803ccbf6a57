"""Starts the operations that prepare and reset a clone, and schedules its resets."""

import time
from functools import partial
from pathlib import Path
from typing import Any

from google.protobuf.json_format import MessageToDict

from clients.deployment.control_client import SLOW_S_MAX, ControlClient
from clients.deployment.readiness import status_with_retry, wait_for_writer
from cluster.errors import CommandFailed
from cluster.operations import UNCHANGED_DATABASES, Kind
from operations.clusters.catch_up import catch_up
from operations.clusters.prepared_clones import source_of, stored_script
from operations.clusters.software import described
from operations.times import format_time_us
from proto.clusters_pb2 import MakeClusterRequest, ResetClusterFromRequest, ResetClusterRequest
from proto.control_pb2 import BacktrackReply
from proto.operations_pb2 import ScheduleRefreshRequest
from sixfold.backup_steps.schedules import parse_interval, parse_time_of_day
from sixfold.cluster_steps.clone_logins import wait_for_login
from sixfold.cluster_steps.scripts import read_script, revised_script, run_with_client, why_script_runs_here
from sixfold.connections.operations import OperationCall
from sixfold.display.cluster_settings import refresh_text
from sixfold.display.disabled import copy_object, print_disabled
from sixfold.display.output import confirm, console
from sixfold.display.way_back import print_way_back, way_back_object
from sixfold.options import Deployment


def _call(client: ControlClient, deployment: Deployment, no_wait: bool) -> OperationCall:
    return OperationCall(client, deployment, no_wait, partial(run_with_client, deployment))


def prepare_clone(
    client: ControlClient,
    request: MakeClusterRequest,
    database: str | None,
    deployment: Deployment,
    *,
    no_wait: bool,
) -> dict[str, Any]:
    request.prepare_script = revised_script(client, request.source, "", request.prepare_script, database)
    call, reason = (
        _call(client, deployment, no_wait),
        why_script_runs_here(client, request.source, request.prepare_script),
    )
    call.run(Kind.CLONE, request.name, {"request": MessageToDict(request)}, why_here=reason)
    return call.result


def reset_clone(
    client: ControlClient,
    name: str,
    prepare: Path | None,
    database: str | None,
    deployment: Deployment,
    *,
    yes: bool,
    no_wait: bool,
) -> dict[str, object]:
    """Reset the clone, print the result, and return the fields of --json."""
    source, script, unchanged = source_of(client, name), stored_script(client, name), None
    if prepare is not None or script is not None:
        script = revised_script(
            client, name, script or "", read_script(prepare) if prepare else None, database
        )
    elif database is not None:
        raise CommandFailed(f"--database needs --prepare, because {name} has no script")
    confirm(f"All changes in {name} will be replaced by the newest data of {source}.", yes=yes)
    started_s = time.monotonic()
    if script is None and not no_wait:  # this is one request, so it needs no worker
        catch_up(client, source)
        reply = client.ask(ResetClusterRequest(name=name), BacktrackReply, SLOW_S_MAX)
        wait_for_writer(client, reply.term, name)
        time_us = reply.landed.time_us
    else:
        call = _call(client, deployment, no_wait)
        call.run(Kind.RESET, name, {"script": script}, why_here=why_script_runs_here(client, name, script))
        if no_wait:
            return call.result
        time_us, unchanged = call.result["time_us"], call.result.get(UNCHANGED_DATABASES)
    prepared = "" if script is None else ", and ran its script,"
    done = f"{source} as of {format_time_us(time_us)}{prepared} in {time.monotonic() - started_s:.1f} s"
    result = _report_reset(client, name, done, time_us, deployment)
    return result | ({} if script is None else {UNCHANGED_DATABASES: unchanged})


def reset_from(
    client: ControlClient, name: str, source: str, deployment: Deployment, *, yes: bool
) -> dict[str, object]:
    """Like `reset_clone`, with the data of another copy."""
    client.change(ResetClusterFromRequest(name=name, source=source, dry_run=True))
    confirm(f"All data of {name} will be replaced by the newest data of {source}.", yes=yes)
    started_s = time.monotonic()
    catch_up(client, source)
    reply = client.ask_with_shutdown(ResetClusterFromRequest(name=name, source=source), BacktrackReply)
    wait_for_writer(client, reply.term, name)
    done = f"{source} as of {format_time_us(reply.landed.time_us)} in {time.monotonic() - started_s:.1f} s"
    result = _report_reset(client, name, done, reply.landed.time_us, deployment)
    console.out(f"Subscriptions, foreign servers and jobs that are disabled in {source} stay disabled.")
    return result


def _report_reset(
    client: ControlClient, name: str, done: str, time_us: int, deployment: Deployment
) -> dict[str, object]:
    status = status_with_retry(client, name)
    console.out(f"Reset {name} to {done}.")
    print_disabled(status)
    print_way_back("reset", name, status.way_back, deployment)
    wait_for_login(client, name)
    return copy_object(name, time_us, status) | {"way_back": way_back_object(status.way_back)}


def schedule_refresh(client: ControlClient, name: str, when: str, *, yes: bool) -> None:
    """`when` is a time of day, an interval or `off`."""
    request = ScheduleRefreshRequest(cluster=name)
    if when != "off":
        request.expression = parse_time_of_day(when) if ":" in when else parse_interval(when)
        source, script = source_of(client, name), stored_script(client, name)
        if reason := why_script_runs_here(client, name, script):
            raise CommandFailed(f"no worker can refresh {name}, because {reason}")
        confirm(f"Each refresh will replace all changes in {name} by the newest data of {source}.", yes=yes)
        request.script = script or ""
    client.change(request)
    console.out(f"The refresh of {name} is {refresh_text(described(client, name)) or 'off'}.")
