"""Runs `sixfold` commands as a user would. This package has no other interface to Sixfold."""

import os
import re
import subprocess
import sys
from dataclasses import dataclass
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

    def run(self, *args: str, cluster: str = FIRST_CLUSTER, stdin: str = "") -> str:
        """Return what the command prints. Raises CommandFailed with its output if it fails."""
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
        done = subprocess.run(
            [*SIXFOLD, *args],
            env=inherited | own,
            input=stdin,
            capture_output=True,
            text=True,
            pass_fds=[self.in_use_fd],
        )
        if done.returncode != 0:
            why = done.stderr.removeprefix("sixfold: ")
            raise CommandFailed(f"`sixfold {args[0]}` failed: {why}{done.stdout}".strip())
        return done.stdout


def url_in(output: str) -> str:
    """The URL that `up` or `clone` has printed."""
    found = re.search(r"(postgresql|mysql)://\S+", output)
    if found is None:
        raise CommandFailed(f"the command printed no URL: {output}")
    return found[0]
