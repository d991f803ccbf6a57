"""Changes the roles of regions, as `sixfold switchover`, `promote` and `leave` do, but from any region."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Final

from api.control_client import ASK_S_MAX, ControlClient
from proto import control_pb2
from proto import regions_pb2 as pb
from volume.errors import DeadlineExceeded, PeerUnavailable, VolumeBusy

_CHANGE_S_MAX: Final = 40.0
_BEGUN_S_MAX: Final = 15.0
"""Together, these timeouts stay below the 60 s after which AWS's clients retry."""

_REACH_S: Final = 3.0
_POLL_S: Final = 0.2


async def regions_of(control: ControlClient, timeout_s: float = ASK_S_MAX) -> pb.GlobalStatus:
    """Return the global status, which is empty if there are no other regions."""
    return (await control.ask(control_pb2.StatusRequest(), control_pb2.StatusReply, timeout_s)).status.regions


async def switch_over(control: ControlClient, target: pb.RegionStatus) -> None:
    region_state = await control.ask(pb.SwitchoverRequest(to=target.name), pb.Standing, _CHANGE_S_MAX)
    await _wait_until_begun(control, region_state)


async def fail_over(control: ControlClient, regions: pb.GlobalStatus, target: pb.RegionStatus) -> None:
    """Promote the target, even if the primary is reachable."""
    there = await _control_client_of(control, regions, target)
    if there is None:
        raise VolumeBusy(f"{target.name} is unreachable from here: run `sixfold promote` there")
    await _note_if_other_region(control, there, f"Regions/Promote region={target.name}")
    region_state = await there.ask(pb.PromoteRequest(force=True), pb.Standing, _CHANGE_S_MAX)
    await _wait_until_begun(control, region_state)


async def detach_secondary(
    control: ControlClient, regions: pb.GlobalStatus, secondary: pb.RegionStatus
) -> None:
    """Detach a secondary region as a standalone cluster.

    If it is unreachable, only the primary forgets it.
    """
    there = await _control_client_of(control, regions, secondary)
    await _note_if_other_region(control, there or control, f"Regions/Leave region={secondary.name}")
    await (there or control).change(pb.LeaveRequest(region=secondary.name), _CHANGE_S_MAX)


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
    if region.name == regions.own:
        return control
    # The other region does not know this region's access tokens.
    there = replace(
        control, transport=control.region_transport or control.transport, address=region.control, caller=None
    )
    try:
        found = await regions_of(there, _REACH_S)
    except (PeerUnavailable, DeadlineExceeded):
        return None
    shared_primary_terms = {each.id for each in found.reigns} & {each.id for each in regions.reigns}
    return there if found.own == region.name and shared_primary_terms else None


async def _wait_until_begun(control: ControlClient, region_state: pb.Standing) -> None:
    """Wait until this region learns that the new primary serves clients. Time out silently."""
    id = region_state.charter.reigns[-1].id
    with suppress(TimeoutError):
        async with asyncio.timeout(_BEGUN_S_MAX):
            while not any(each.id == id and each.begun for each in (await regions_of(control)).reigns):
                await asyncio.sleep(_POLL_S)
