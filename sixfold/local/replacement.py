"""`sixfold machines join --replace`: removes a lost machine, and obtains the join token for its replacement."""

from typing import Final

from clients.deployment.control_client import SLOW_S_MAX, ControlClient, ControlTarget
from cluster.errors import CommandFailed
from proto.machines_pb2 import LeaveReply, LeaveRequest, MakeJoinTokenReply, MakeJoinTokenRequest
from sixfold.display.output import console
from volume.errors import NotAllowed

NEEDS_ACCESS_TOKEN: Final = (
    "--replace needs an administrator's access token instead of a join token: create one with `sixfold tokens create"
    " NAME --role admin`"
)


def remove_lost_machine(
    control: ControlTarget, name: str, az: str, *, has_master_key: bool
) -> tuple[str, str]:
    """Return the replacement's zone and join token. After an interruption, this can be repeated."""
    with ControlClient(control) as client:
        try:
            # This comes first, so that nothing is removed for a caller that could not join.
            token, status = client.ask(MakeJoinTokenRequest(), MakeJoinTokenReply).token, client.status()
        except NotAllowed as error:
            raise CommandFailed(f"{error}. {NEEDS_ACCESS_TOKEN}") from None
        if status.encrypted != has_master_key:
            advice = "is encrypted: specify its" if status.encrypted else "is not encrypted: omit the"
            raise CommandFailed(f"the deployment {advice} master key")
        zones = {each.name: each.az for each in status.machines}
        if name not in zones and not az:
            raise CommandFailed(
                f"no machine is named {name!r}; choose one of {', '.join(zones)}. If it is already removed, add"
                " its zone with --az"
            )
        if az and zones.get(name, az) != az:
            raise CommandFailed(f"{name} is in {zones[name]}, and so must be its replacement: omit --az")
        with console.status(f"checking whether {name} is reachable"):
            client.ask(LeaveRequest(machine=name, temporary_nodes=True, lost=True), LeaveReply, SLOW_S_MAX)
    console.out(
        f"Removed {name} from the deployment. Its disk still has the SQL password and the API's access key: if you"
        " do not trust it, run `sixfold security rotate-ca` and `sixfold security rotate-passwords` when its replacement runs."
    )
    return az or zones[name], token
