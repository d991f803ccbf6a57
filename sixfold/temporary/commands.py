"""Runs `sixfold` commands as a user would."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from cluster.errors import CommandFailed

SIXFOLD: Final = (sys.executable, "-P", "-m", "sixfold")
FIRST_CLUSTER: Final = "main"

TAKE_A_TARGET: Final = {
    "faults": ("kill", "freeze", "thaw", "restart"),
    "instances": ("remove", "restart", "set"),
}
"""These commands ignore the cluster, and act on the process or zone that they name."""


@dataclass(frozen=True, slots=True)
class Commands:
    """A runner of `sixfold` commands for one data directory."""

    folder: Path
    in_use_fd: int
    """Each command inherits this pipe, so the directory is not removed while the command runs. -1 is none."""
    variables: Mapping[str, str] = field(default_factory=dict, kw_only=True, compare=False, repr=False)
    """These are added to each command's environment, and may have a token."""
    clone_options: tuple[str, ...] = field(default=(), kw_only=True)
    database: str | None = field(default=None, kw_only=True)
    """The database of commands and URLs, if it is not the default one."""
    clone_list: Path | None = field(default=None, kw_only=True)
    """The file that lists a suite's own clones (sixfold/cli/suite_clones.py). Without it, the guard allows none."""
    kept: set[str] = field(default_factory=set, init=False, compare=False)
    """The clones that are not deleted after their test."""
    observers: list[Callable[[str], None]] = field(default_factory=list, init=False, compare=False)
    """`run` first calls each of these with the command's first word."""

    def run(self, *args: str, cluster: str = FIRST_CLUSTER, stdin: str = "") -> str:
        """Return what the command prints. Raises CommandFailed with its output if it fails."""
        variables = self._admit(args, cluster)
        for observer in self.observers:
            observer(args[0])
        return self.execute(args, cluster, stdin, **variables)

    def execute(
        self, args: Sequence[str], cluster: str = FIRST_CLUSTER, stdin: str = "", **variables: str
    ) -> str:
        """Like `run`, but without the checks and observers that a test's own commands need."""
        done = subprocess.run(
            [*SIXFOLD, *args],
            env=self.environment(cluster) | variables,
            input=stdin,
            capture_output=True,
            text=True,
            pass_fds=self.inherited_fds,
        )
        return output_of(args[0], done)

    @property
    def is_temporary(self) -> bool:
        return self.in_use_fd >= 0

    @property
    def inherited_fds(self) -> list[int]:
        return [self.in_use_fd] if self.is_temporary else []

    def environment(self, cluster: str) -> dict[str, str]:
        # Variables such as PGHOSTADDR and MYSQL_PWD are meant for another server.
        inherited = {
            name: value for name, value in os.environ.items() if not name.startswith(("PG", "MYSQL_"))
        }
        return {**inherited, "TTY_COMPATIBLE": "0", **self.own_variables(cluster)}

    def own_variables(self, cluster: str) -> dict[str, str]:
        """Return the variables with which a `sixfold` command acts on this cluster."""
        return {
            "SIXFOLD_DIR": str(self.folder),
            "SIXFOLD_CLUSTER": cluster,
            "SIXFOLD_DATABASE": self.database or "",
            "SIXFOLD_CONTROL": "",
            "SIXFOLD_GUARD": "",
            **self.variables,
        }

    def guard_variables(self, cluster: str) -> dict[str, str]:
        """Return the variables with which a command refuses to reach beyond this clone (sixfold/cli/guard.py)."""
        return {"SIXFOLD_GUARD": f"{cluster}:{self.clone_list or ''}"}

    def _admit(self, args: Sequence[str], cluster: str) -> dict[str, str]:
        """Return more variables for a test's command. Refuse a clone's command for another cluster's instance."""
        if cluster != FIRST_CLUSTER and (_has_target(args) or "--instance" in args):
            for name in args:
                if re.fullmatch(r"(.+-)?db\d+", name) and not name.startswith(f"{cluster}-"):
                    self._check_instance(name, cluster)
        return {}

    def _check_instance(self, name: str, cluster: str) -> None:
        own = [each["id"] for each in json.loads(self.run("status", "--json", cluster=cluster))["instances"]]
        if name not in own:
            raise CommandFailed(
                f"{name} is not an instance of {cluster}, which has {', '.join(own) or 'none'}:"
                ' use `writer()["id"]` or `status()["instances"]`'
            )


def _has_target(args: Sequence[str]) -> bool:
    return any(each in TAKE_A_TARGET.get(args[0], ()) for each in args[1:2])


def output_of(command: str, done: subprocess.CompletedProcess[str]) -> str:
    """Return what a command has printed. Raises CommandFailed if it has failed."""
    if done.returncode != 0:
        why = done.stderr.removeprefix("sixfold: ")
        raise CommandFailed(f"`sixfold {command}` failed: {why}{done.stdout}".strip())
    return done.stdout
