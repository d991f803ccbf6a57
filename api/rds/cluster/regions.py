"""Changes the roles of regions, as `sixfold regions switchover`, `promote` and `remove` do, but from any region."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Final

from api.control_client import ASK_S_MAX, ControlClient
from proto import clusters_pb2, control_pb2
from proto import regions_pb2 as pb
from volume.errors import DeadlineExceeded, InvalidRequest, PeerUnavailable, VolumeBusy

HAS_PRIMARYS_PASSWORDS: Final = (
    "is a secondary region, and has the passwords of its primary: switch over first"
)

_CHANGE_S_MAX: Final = 40.0
_BEGUN_S_MAX: Final = 15.0
"""Together, these timeouts stay below the 60 s after which AWS's clients retry."""

_REACH_S: Final = 3.0
_POLL_S: Final = 0.2


async def regions_of(control: ControlClient, cluster: str, timeout_s: float = ASK_S_MAX) -> pb.GlobalStatus:
    """Return the cluster's global status, which is empty if there are no other regions."""
    request = control_pb2.StatusRequest(cluster=cluster, brief=True)
    return (await control.ask(request, control_pb2.StatusReply, timeout_s)).status.regions


async def is_secondary(control: ControlClient, cluster: clusters_pb2.Cluster) -> bool:
    regions = await regions_of(control, cluster.name) if cluster.has_regions else pb.GlobalStatus()
    return regions.own != regions.primary


async def switch_over(control: ControlClient, cluster: str, target: pb.RegionStatus) -> None:
    region_state = await control.ask(
        pb.SwitchoverRequest(to=target.name, cluster=cluster), pb.RegionState, _CHANGE_S_MAX
    )
    await _wait_until_begun(control, cluster, region_state)


async def fail_over(
    control: ControlClient, cluster: str, regions: pb.GlobalStatus, target: pb.RegionStatus
) -> None:
    """Promote the target, even if the primary is reachable."""
    there = await _control_client_of(control, regions, target)
    if there is None:
        raise VolumeBusy(f"{target.name} is unreachable from here: run `sixfold regions promote` there")
    await _note_if_other_region(control, there, f"Regions/Promote region={target.name}")
    region_state = await there.ask(
        pb.PromoteRequest(force=True, cluster=target.cluster), pb.RegionState, _CHANGE_S_MAX
    )
    await _wait_until_begun(control, cluster, region_state)


async def detach_secondary(
    control: ControlClient, cluster: str, regions: pb.GlobalStatus, secondary: pb.RegionStatus
) -> None:
    """Detach a secondary region as a standalone cluster.

    If it is unreachable, only the primary forgets it.
    """
    there = await _control_client_of(control, regions, secondary)
    await _note_if_other_region(control, there or control, f"Regions/Leave region={secondary.name}")
    request = pb.LeaveRequest(region=secondary.name, cluster=secondary.cluster if there else cluster)
    await (there or control).change(request, _CHANGE_S_MAX)


async def _note_if_other_region(control: ControlClient, there: ControlClient, what: str) -> None:
    """Audit a call to another region locally, because that region's audit log cannot name the user."""
    if there is not control:
        await control.note(what)


async def _control_client_of(
    control: ControlClient, regions: pb.GlobalStatus, region: pb.RegionStatus
) -> ControlClient | None:
    """Return a client for a region's control plane, or None if it is unreachable or another deployment has
    its address.
    """
    if region.name == regions.own or regions.is_local:
        return control
    # The other region does not know this region's access tokens.
    there = replace(
        control, transport=control.region_transport or control.transport, address=region.control, caller=None
    )
    try:
        found = await regions_of(there, region.cluster, _REACH_S)
    except (PeerUnavailable, DeadlineExceeded, InvalidRequest):
        return None
    shared_primary_terms = {each.id for each in found.primary_terms} & {
        each.id for each in regions.primary_terms
    }
    return there if found.own == region.name and shared_primary_terms else None


async def _wait_until_begun(control: ControlClient, cluster: str, region_state: pb.RegionState) -> None:
    """Wait until this region learns that the new primary serves clients. Time out silently."""
    id = region_state.topology.primary_terms[-1].id
    with suppress(TimeoutError):
        async with asyncio.timeout(_BEGUN_S_MAX):
            while not any(
                each.id == id and each.begun for each in (await regions_of(control, cluster)).primary_terms
            ):
                await asyncio.sleep(_POLL_S)
