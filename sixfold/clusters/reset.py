"""Replaces a clone's data with the newest data of its source."""

import time
from contextlib import nullcontext
from pathlib import Path

from operations.clusters.catch_up import catch_up
from operations.clusters.prepared_clones import read_script, staging_clone, stored_script
from operations.deployment.control_client import SLOW_S_MAX, ControlClient
from operations.deployment.readiness import status_with_retry, wait_for_writer
from operations.times import format_time_us
from proto.clusters_pb2 import ResetClusterRequest
from proto.control_pb2 import BacktrackReply
from proto.status_pb2 import ClusterStatus
from sixfold.display.disabled import print_disabled
from sixfold.display.output import confirm, console


def reset_clone(
    client: ControlClient, name: str, prepare: Path | None, dir: Path, control: str | None, *, yes: bool
) -> tuple[int, ClusterStatus]:
    """Reset the clone, and print the result. Returns the restore point in the source, and the clone's status."""
    source = _source_of(client, name)
    script = stored_script(client, name) if prepare is None else read_script(prepare)
    confirm(f"All changes in {name} will be replaced by the newest data of {source}.", yes=yes)
    started_s = time.monotonic()
    catch_up(client, source)
    term, time_us = _replace_data(client, name, source, script, dir, control)
    wait_for_writer(client, term, name)
    status, elapsed_s = status_with_retry(client, name), time.monotonic() - started_s
    prepared = "" if script is None else ", and ran its script,"
    console.out(f"Reset {name} to {source} as of {format_time_us(time_us)}{prepared} in {elapsed_s:.1f} s.")
    print_disabled(status)
    return time_us, status


def _source_of(client: ControlClient, name: str) -> str:
    """Return the clone's source. Raises InvalidRequest if the clone cannot be reset."""
    client.change(ResetClusterRequest(name=name, dry_run=True))
    return next((each.source for each in client.describe() if each.name == name), "")


def _replace_data(
    client: ControlClient, name: str, source: str, script: str | None, dir: Path, control: str | None
) -> tuple[int, int]:
    """Return the new writer term, and the restore point in the source."""
    prepared = None if script is None else staging_clone(client, source, 0, script, dir, control)
    with prepared or nullcontext() as staging:
        request = ResetClusterRequest(
            name=name, staging=staging.name if staging else "", prepare_script=script
        )
        reply = client.ask(request, BacktrackReply, SLOW_S_MAX)
    return reply.term, staging.time_us if staging else reply.landed.time_us
