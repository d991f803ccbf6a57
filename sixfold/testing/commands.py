"""Runs `sixfold` commands as a user would. This package has no other interface to Sixfold."""

import os
import re
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from operations.errors import CommandFailed

SIXFOLD: Final = (sys.executable, "-P", "-m", "sixfold")
FIRST_CLUSTER: Final = "main"


@dataclass(frozen=True, slots=True)
class Commands:
    """A runner of `sixfold` commands for one data directory."""

    folder: Path
    in_use_fd: int
    """Each command inherits this pipe, so the directory is not removed while the command runs."""
    observers: list[Callable[[str], None]] = field(default_factory=list, init=False, compare=False)
    """`run` first calls each of these with the command's first word."""

    def run(self, *args: str, cluster: str = FIRST_CLUSTER, stdin: str = "") -> str:
        """Return what the command prints. Raises CommandFailed with its output if it fails."""
        for observer in self.observers:
            observer(args[0])
        done = subprocess.run(
            [*SIXFOLD, *args],
            env=self.environment(cluster),
            input=stdin,
            capture_output=True,
            text=True,
            pass_fds=[self.in_use_fd],
        )
        return output_of(args[0], done)

    def environment(self, cluster: str) -> dict[str, str]:
        # Variables such as PGHOSTADDR and MYSQL_PWD are meant for another server.
        inherited = {
            name: value for name, value in os.environ.items() if not name.startswith(("PG", "MYSQL_"))
        }
        own = {
            "SIXFOLD_DIR": str(self.folder),
            "SIXFOLD_CLUSTER": cluster,
            "SIXFOLD_CONTROL": "",
            "TTY_COMPATIBLE": "0",
        }
        return inherited | own


def output_of(command: str, done: subprocess.CompletedProcess[str]) -> str:
    """Return what a command has printed. Raises CommandFailed if it has failed."""
    if done.returncode != 0:
        why = done.stderr.removeprefix("sixfold: ")
        raise CommandFailed(f"`sixfold {command}` failed: {why}{done.stdout}".strip())
    return done.stdout


def url_in(output: str) -> str:
    """The URL that `up` or `clone` has printed."""
    found = re.search(r"(postgresql|mysql)://\S+", output)
    if found is None:
        raise CommandFailed(f"the command printed no URL: {output}")
    return found[0]
