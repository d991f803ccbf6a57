"""`sixfold completion`: prints the script that completes commands in a shell."""

from enum import StrEnum
from typing import Annotated

import typer
from typer._completion_shared import get_completion_script


class Shell(StrEnum):
    """The shells that have a completion script."""

    BASH = "bash"
    ZSH = "zsh"
    FISH = "fish"


def completion(shell: Annotated[Shell, typer.Argument(metavar="SHELL", help="bash, zsh or fish.")]) -> None:
    """Print the script that completes commands, options, and the names of clusters, snapshots and instances.

    Add the example for your shell to its startup file. In zsh, it must follow
    `compinit`.

    Example:
        source <(sixfold completion bash)
        source <(sixfold completion zsh)
        sixfold completion fish | source
    """
    print(get_completion_script(prog_name="sixfold", complete_var="_SIXFOLD_COMPLETE", shell=shell))
