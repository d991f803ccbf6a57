"""Changes the primary of a global database, by a switchover or a promotion, and prints the result."""

import time

import typer

from clients.deployment.control_client import ControlClient
from clients.deployment.readiness import status_with_retry
from cluster.regions import PrimaryTerm, RegionState
from operations.regions import wait_for_regions
from proto import regions_pb2 as pb
from proto.status_pb2 import ClusterStatus
from sixfold.commands.regions.steps import check_is_cluster, warn_about_tables
from sixfold.display.disabled import print_disabled
from sixfold.display.output import console
from sixfold.display.region_status import backup_warning
from sixfold.display.way_back import exact_time


def switch_over(client: ControlClient, cluster: str, to: str) -> PrimaryTerm:
    started_s = time.monotonic()
    check_is_cluster(client, cluster)
    term = _wait_for_primary(client, cluster, client.ask_region(pb.SwitchoverRequest(to=to, cluster=cluster)))
    after = status_with_retry(client, cluster)
    console.out(
        f"Switched over to {term.primary} in {time.monotonic() - started_s:.1f} s. No commits were lost."
    )
    _warn_about_backup(after)
    return term


def promote_region(client: ControlClient, cluster: str, *, force: bool) -> PrimaryTerm:
    started_s = time.monotonic()
    check_is_cluster(client, cluster)
    before = client.status(cluster).regions
    region_state = client.ask_region(pb.PromoteRequest(force=force, cluster=cluster))
    term = _wait_for_primary(client, cluster, region_state)
    after = status_with_retry(client, cluster)
    console.out(f"Promoted {term.primary} to primary in {time.monotonic() - started_s:.1f} s.")
    console.out(
        f"It has everything that {before.primary} committed up to {exact_time(term.cut_s)},"
        f" {max(0.0, term.since_s - term.cut_s):.1f} s before the promotion. Later commits are missing here."
    )
    console.out(
        f"When {before.primary} returns, it saves them in a snapshot, and becomes a secondary region."
        " Until then, keep clients away from it."
    )
    if before.max_lag_s and region_state.topology and not region_state.topology.max_lag_s:
        console.out("Disabled the lag limit, because no secondary region remains.")
    print_disabled(after)
    warn_about_tables(before, before.own)
    _warn_about_backup(after)
    return term


def _warn_about_backup(status: ClusterStatus) -> None:
    if warning := backup_warning(status.regions):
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
