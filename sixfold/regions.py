"""The steps that several commands about a global database share."""

import time
from collections.abc import Callable

from proto import regions_pb2 as pb
from sixfold.control_client import ControlClient
from sixfold.display.disabled import print_disabled
from sixfold.display.output import console
from sixfold.errors import CommandFailed
from sixfold.local.readiness import READY_S_MAX, status_with_retry


def leave_region(client: ControlClient, region: str | None) -> None:
    """Permanently detach this region, or remove the named secondary region."""
    last = client.ask_region(pb.LeaveRequest(region=region or ""))
    if region and region != last.own:
        console.out(
            f"Removed {region}. If it is still running, it serves stale reads until you run `sixfold"
            " leave` there."
        )
        return
    console.out(f"Detached {last.own}. It now accepts writes.")
    print_disabled(status_with_retry(client))
    if last.charter and last.charter.region(last.own):
        console.out(
            f"{last.charter.primary.name} was unreachable, and still retains log for this region: run"
            f" `sixfold leave {last.own}` there."
        )


def wait_for_regions(
    client: ControlClient, condition: Callable[[pb.GlobalStatus], bool], failure: str
) -> None:
    deadline_s = time.monotonic() + READY_S_MAX
    while not condition(found := status_with_retry(client).regions):
        if found.trouble or time.monotonic() > deadline_s:
            states = "; ".join(f"{each.name}: {each.state}" for each in found.members)
            raise CommandFailed(f"{failure} ({found.trouble or states})")
        client.wait_for_change()
