"""Changes the number of copies, and watches the change."""

import time

from clients.deployment.control_client import ControlClient
from clients.deployment.readiness import status_with_retry
from cluster.errors import CommandFailed
from control_plane.probes.health import Health
from operations.text import counted
from proto.control_pb2 import SetCopiesReply, SetCopiesRequest
from proto.status_pb2 import ClusterStatus
from sixfold.commands.nodes.nodes import POLL_S
from sixfold.commands.nodes.scrub import finding_lines, is_intact, scrub_nodes
from sixfold.display.output import confirm, console, on_interrupt, print_lines, print_progress
from sixfold.display.status_warnings import copies_text
from volume.quorum import COPIES

_RISKS = {
    1: "With one copy, nothing can repair a corrupt block or a lost disk.",
    3: "With three copies, the loss of two disks at once can lose commits.",
}


def change_copies(client: ControlClient, copies: int, *, yes: bool) -> None:
    """Return when every protection group has this number of copies, and the nodes that are left over are removed."""
    status = client.status()
    if copies < (status.copies or COPIES):
        confirm(_RISKS[copies], yes=yes)
        if copies == 1 and not status.machines:
            _check_intact(client)
    surplus = client.ask(SetCopiesRequest(copies=copies), SetCopiesReply).surplus_node
    print_progress(f"Changing to {copies_text(copies)}. The change continues after Ctrl-C.")
    with (
        on_interrupt("The change continues. `sixfold status` shows its progress."),
        console.status("") as spinner,
    ):
        while True:
            status = status_with_retry(client)
            if status.copies != copies:
                raise CommandFailed(
                    f"another command has changed the deployment to {copies_text(status.copies)}"
                )
            if not status.copies_changing and not any(
                it.draining and it.id in surplus for it in status.nodes
            ):
                return
            spinner.update(_progress(status))
            time.sleep(POLL_S)


def _check_intact(client: ControlClient) -> None:
    """The copy that stays may have corruption that only the others can repair."""
    print_progress("Verifying the data while other copies can still repair it.")
    if not is_intact(replies := scrub_nodes(client, [])):
        print_lines(finding_lines(replies))
        raise CommandFailed(
            "cannot keep only one copy: a storage node is unreachable or corrupt. Repeat the command once"
            " `sixfold nodes scrub` succeeds"
        )


def _progress(status: ClusterStatus) -> str:
    unhealthy = [
        f"{it.id} is {it.health}" for it in status.nodes if it.health != Health.OK and not it.draining
    ]
    return "; ".join([f"{counted(status.copies_changing, 'protection group')} to go", *unhealthy])
