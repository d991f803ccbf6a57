"""The regions in `sixfold status` and in the metrics."""

import re
from collections.abc import Iterator
from dataclasses import asdict

from prometheus_client.core import Metric

from cluster.regions import Progress, Region, RegionFacts
from cluster.states import REGION_OK
from control_plane.metadata.metadata import Metadata
from control_plane.regions.controller import LOST, RegionController
from control_plane.regions.registry import RegionControllers
from control_plane.state.clusters.local_regions import local_members
from control_plane.state.clusters.regions import lost_snapshot_suffix
from control_plane.state.state import State
from proto import regions_pb2 as pb
from runtime.clock import Clock
from runtime.metrics import gauge
from volume.ids import MAIN_VOLUME


def global_status(regions: RegionController, state: State, now_s: float) -> pb.GlobalStatus | None:
    region_state = state.region_state(regions.cluster)
    if (topology := region_state.topology) is None or not region_state.others:
        return None
    lost = rf"{LOST}\d+{re.escape(lost_snapshot_suffix(state, regions.cluster))}"
    local = local_members(state, regions.cluster)
    members = [_member(it, regions, now_s, follows=it != topology.primary) for it in topology.regions]
    for each in members:
        each.cluster = local.get(each.name, each.cluster)
    return pb.GlobalStatus(
        is_local=bool(local),
        own=region_state.own,
        primary=topology.primary_term.primary,
        max_lag_s=topology.max_lag_s,
        members=members,
        primary_terms=[pb.PrimaryTerm(**asdict(each)) for each in topology.primary_terms],
        trouble=regions.stuck if topology.region(region_state.own) else "the primary has removed it",
        lost=[each.name for each in state.volumes() if re.fullmatch(lost, each.name)],
    )


def _member(region: Region, regions: RegionController, now_s: float, *, follows: bool) -> pb.RegionStatus:
    seen = regions.progress_of(region.name)
    facts = regions.facts.get(region.name, RegionFacts())
    found = pb.RegionStatus(
        name=region.name,
        role="follower" if follows else "primary",
        sql=region.sql,
        control=region.control,
        state=seen.problem or REGION_OK,
        holds_commits=seen.holds_commits,
        mismatch=seen.mismatch,
        unchecked=seen.unchecked,
        cluster=facts.cluster,
        lacks_backup=facts.lacks_backup,
    )
    if follows and (lag_s := _lag_s(seen, now_s)) is not None:
        found.lag_s = lag_s
    if follows and not seen.problem:
        found.lag_bytes = seen.lag_bytes
    return found


def _lag_s(seen: Progress, now_s: float) -> float | None:
    """Return a secondary's lag, which keeps growing while it does not replicate."""
    if not seen.problem:
        return seen.lag_s
    return max(0.0, now_s - seen.complete_s) if seen.complete_s else None


def own_lag_s(controllers: RegionControllers, clock: Clock, cluster: str) -> float | None:
    """Return the cluster's lag; None if that is unknown, or if it is no secondary region."""
    for each in controllers.all():
        if each.cluster == cluster and each.region_state.follows:
            return _lag_s(each.progress_of(each.region_state.own), clock.now())
    return None


class RegionMetrics:
    """The Prometheus collector for the regions of all global databases. Those of `main` have no label `cluster`."""

    def __init__(self, controllers: RegionControllers, metadata: Metadata, clock: Clock) -> None:
        self._controllers = controllers
        self._metadata = metadata
        self._clock = clock

    def collect(self) -> Iterator[Metric]:
        by = ["region", "cluster"]
        lag = gauge("region_lag_seconds", "Replica lag of a secondary region", by=by)
        well = gauge("region_ok", "1 while the region responds and, as a secondary, replicates", by=by)
        primary = gauge("region_primary", "1 for the primary region", by=by)
        holds = gauge("region_commits_wait", "1 while no secondary region is within the lag limit", by=by)
        for controller in self._controllers.all():
            found = global_status(controller, self._metadata.known, self._clock.now())
            for each in found.members if found else ():
                labels = [each.name] if controller.cluster == MAIN_VOLUME else [each.name, controller.cluster]
                if each.HasField("lag_s"):
                    lag.add_metric(labels, each.lag_s)
                well.add_metric(labels, each.state == REGION_OK)
                primary.add_metric(labels, each.role == "primary")
                holds.add_metric(labels, each.holds_commits)
        yield from (lag, well, primary, holds)
