"""`sixfold accept-loss`: an operator gives up the data that only the lost copies of a protection group had."""

import re
from typing import Annotated

import typer

from sixfold.control_client import ControlClient
from sixfold.errors import CommandFailed
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, control_address
from sixfold.output import console
from sixfold.status_warnings import offer_of_restore, without_read_quorum
from volume.ids import MAIN_VOLUME
from volume.quorum import COPIES


def accept_loss(
    group: Annotated[str, typer.Argument(metavar="GROUP", help="A protection group such as pg3.")],
    dir: Dir = DEFAULT_DIR,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask.")] = False,
    control: Control = None,
    cluster: Cluster = MAIN_VOLUME,
) -> None:
    """Rebuild a group from fewer copies than a quorum, and lose the rest.

    Only for a group that has lost its read quorum for good: at least four of
    its six copies will never come back. If one of them still can, bring it
    back instead. With a backup, `sixfold restore --from URL` is the safer way.

    What is lost: all data that is on none of the remaining copies. Acknowledged
    commits may be missing, and tables that also lie in other groups may be
    inconsistent. Lost copies are refused if they come back after all. There is
    no way back.
    """
    number = group_of(group)
    name = f"pg{number}"
    with ControlClient(control_address(dir, control)) as client:
        found = client.status(cluster)
        lost = next((each for each in found.without_read_quorum if each.group == number), None)
        if lost is None:
            raise CommandFailed(f"{name} has its read quorum, or is no group of this volume: nothing is lost")
        for line in offer_of_restore(found):
            console.out(line)
        if not lost.copies:
            raise CommandFailed(f"no copy of {name} is there: nothing is left to rebuild it from")
        lost.loss_accepted = False  # the question is the same when it is asked again
        console.out(without_read_quorum(lost))
        console.out(
            f"{name} is rebuilt from {lost.copies} of {COPIES} copies: data that only the others had is lost."
            " Acknowledged transactions may be missing, or there only in part."
        )
        if not yes:
            typed = typer.prompt(f"Type {name} to accept that", default="", show_default=False)
            if typed.strip() != name:
                raise CommandFailed("nothing was done")
        client.accept_loss(cluster, number)
    console.out(f"{name} is rebuilt from what is left; `sixfold status` shows how far that is.")


def group_of(text: str) -> int:
    """The number in "pg3" or "3"."""
    match = re.fullmatch(r"(?:pg)?(\d+)", text)
    if match is None:
        raise CommandFailed(f"{text!r} is not a protection group such as pg3")
    return int(match[1])
