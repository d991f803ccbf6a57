"""`sixfold accept-loss`: rebuilds a protection group without the data that only its lost copies had."""

import re
from typing import Annotated

import typer

from proto.control_pb2 import AcceptLossReply, AcceptLossRequest
from sixfold.display.output import console, print_lines
from sixfold.display.status_warnings import restore_advice, without_read_quorum
from sixfold.errors import CommandFailed
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, connect
from volume.ids import MAIN_VOLUME
from volume.quorum import COPIES


def accept_loss(
    group: Annotated[str, typer.Argument(metavar="GROUP", help="A protection group such as pg3.")],
    dir: Dir = DEFAULT_DIR,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    control: Control = None,
    cluster: Cluster = MAIN_VOLUME,
) -> None:
    """Rebuild a protection group from fewer copies than a read quorum, with data loss.

    Use this only if at least four of the group's six copies are permanently
    lost. If one of them can be recovered, recover it instead. With a backup,
    `sixfold restore --from URL` is safer.

    All data that is on none of the remaining copies is lost. Acknowledged
    commits may be missing, and tables that span other groups may be
    inconsistent. Lost copies are rejected if they return. This cannot be undone.
    """
    number = parse_group(group)
    name = f"pg{number}"
    with connect(dir, control) as client:
        status = client.status(cluster)
        lost = next((each for each in status.without_read_quorum if each.group == number), None)
        if lost is None:
            raise CommandFailed(
                f"{name} has a read quorum, or is not a protection group of this volume: there is no"
                " loss to accept"
            )
        print_lines(restore_advice(status))
        if not lost.copies:
            raise CommandFailed(f"cannot rebuild {name}: none of its copies is available")
        lost.loss_accepted = False  # so that a repeated command shows the same prompt
        console.out(without_read_quorum(lost))
        console.out(
            f"{name} will be rebuilt from {lost.copies} of {COPIES} copies. Data that only the other"
            " copies had will be lost. Acknowledged transactions may be missing or incomplete."
        )
        if not yes:
            typed = typer.prompt(f"Type {name} to confirm", default="", show_default=False)
            if typed.strip() != name:
                raise CommandFailed("cancelled; nothing was changed")
        client.ask(AcceptLossRequest(volume=cluster, group=number), AcceptLossReply)
    console.out(f"Rebuilding {name} from the remaining copies. `sixfold status` shows the progress.")


def parse_group(text: str) -> int:
    """The number in "pg3" or "3"."""
    match = re.fullmatch(r"(?:pg)?(\d+)", text)
    if match is None:
        raise CommandFailed(f"{text!r} is not a protection group such as pg3")
    return int(match[1])
