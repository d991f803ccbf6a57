"""`sixfold regions`, `switchover` and `promote`: commands about a global database."""

import json
import time
from typing import Annotated, Final

import typer

from clients.as_json import json_object
from cluster.regions import PrimaryTerm, RegionState
from proto import regions_pb2 as pb
from sixfold.control_client import ControlClient
from sixfold.display.disabled import print_disabled
from sixfold.display.output import console
from sixfold.display.region_status import backup_warning, exact_time, region_notes, regions_table
from sixfold.errors import CommandFailed
from sixfold.local.readiness import status_with_retry
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, connect
from sixfold.parsing.times import parse_duration
from sixfold.regions import check_supports_regions, wait_for_regions
from volume.ids import MAIN_VOLUME

_NO_LIMIT: Final = ("off", "none")


def regions(
    max_lag: Annotated[
        str | None,
        typer.Option(
            metavar="LENGTH",
            help="Block commits while every secondary region lags by more than this, such as '20 s'; or off.",
        ),
    ] = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object.")] = False,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
) -> None:
    """Show the primary and secondary regions and their lag, or limit the lag."""
    with connect(dir, control) as client:
        check_supports_regions(client, cluster)
        if max_lag is not None:
            client.ask_region(pb.LimitLagRequest(max_lag_s=parse_limit(max_lag), cluster=cluster))
        found = client.status(cluster).regions
    if as_json:
        typer.echo(json.dumps(json_object(found)))
    elif not found.members:
        console.out("This cluster has no other regions. Create one with `sixfold follow`.")
    else:
        console.print(regions_table(found))
        if found.max_lag_s:
            console.out(f"The lag is limited to {found.max_lag_s:g} s.")
        for note in region_notes(found):
            console.print(note, soft_wrap=True)


def parse_limit(text: str) -> float:
    """Parse a lag limit into seconds; 0 means no limit. A limit of zero is rejected, because it would promise
    no data loss.
    """
    text = text.strip().lower()
    if text in _NO_LIMIT:
        return 0.0
    if seconds := parse_duration(f"{text} s" if text[-1:].isdecimal() else text).total_seconds():
        return seconds
    raise CommandFailed("the lag limit must be at least 1 second, or off")


def switchover(
    to: Annotated[
        str | None,
        typer.Option(
            metavar="REGION", help="The new primary. Default: this region, or its only secondary region."
        ),
    ] = None,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
) -> None:
    """Make a secondary region the primary, without data loss. The old primary becomes a secondary."""
    started_s = time.monotonic()
    with connect(dir, control) as client:
        check_supports_regions(client, cluster)
        primary_term = _wait_for_primary(
            client, cluster, client.ask_region(pb.SwitchoverRequest(to=to or "", cluster=cluster))
        )
        warning = backup_warning(status_with_retry(client, cluster).regions)
    console.out(
        f"Switched over to {primary_term.primary} in {time.monotonic() - started_s:.1f} s. No commits were lost."
    )
    if warning:
        typer.echo(f"Warning: {warning}", err=True)


def promote(
    force: Annotated[bool, typer.Option("--force", help="Promote even if the primary is reachable.")] = False,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
) -> None:
    """Promote this region after the primary is lost. The latest commits may be missing.

    When the old primary returns, it saves those commits in a snapshot, and
    becomes a secondary region.
    """
    started_s = time.monotonic()
    with connect(dir, control) as client:
        check_supports_regions(client, cluster)
        before = client.status(cluster).regions
        region_state = client.ask_region(pb.PromoteRequest(force=force, cluster=cluster))
        primary_term = _wait_for_primary(client, cluster, region_state)
        after = status_with_retry(client, cluster)
    console.out(f"Promoted {primary_term.primary} to primary in {time.monotonic() - started_s:.1f} s.")
    console.out(
        f"It has everything that {before.primary} committed up to {exact_time(primary_term.cut_s)}, {max(0.0, primary_term.since_s - primary_term.cut_s):.1f}"
        " s before the promotion. Later commits are missing here."
    )
    console.out(
        f"When {before.primary} returns, it saves them in a snapshot, and becomes a secondary region."
        " Until then, keep clients away from it."
    )
    if before.max_lag_s and region_state.topology and not region_state.topology.max_lag_s:
        console.out("Disabled the lag limit, because no secondary region remains.")
    print_disabled(after)
    if warning := backup_warning(after.regions):
        typer.echo(f"Warning: {warning}", err=True)


def _wait_for_primary(client: ControlClient, cluster: str, region_state: RegionState) -> PrimaryTerm:
    assert region_state.topology is not None
    primary_term = region_state.topology.primary_term
    wait_for_regions(
        client,
        cluster,
        lambda found: any(each.id == primary_term.id and each.begun for each in found.primary_terms),
        f"{primary_term.primary} is the primary, but is not accepting connections yet",
    )
    return primary_term
