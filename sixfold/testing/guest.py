"""Clones in a deployment that others use, too: a running one, or one that pytest-xdist's workers share.

Invariant: `run` acts only on the clone that it is called on.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import pairwise
from typing import Final

from cluster.engine import EngineName
from cluster.errors import CommandFailed
from sixfold.temporary.commands import Commands, has_target
from sixfold.testing.cluster import Cluster
from sixfold.testing.drivers import rows

_OF_ONE_CLUSTER: Final = frozenset(
    {"status", "sql", "backtrack", "failover", "instances", "faults", "clusters"}
    | {"when", "diff", "undo", "restore-table"}
)
_OTHER_TARGETS: Final = ("--cluster", "--dir", "--control")

_NOW: Final = {
    EngineName.POSTGRES: "SELECT to_json(clock_timestamp()) #>> '{}'",
    EngineName.MYSQL: "SELECT concat(utc_timestamp(6), '+00:00')",
}


@dataclass(frozen=True, slots=True)
class GuestCommands(Commands):
    """A runner that refuses commands for the whole deployment, and for other clusters."""

    def _check(self, args: Sequence[str], cluster: str) -> None:
        is_own = args[0] in _OF_ONE_CLUSTER and (args[0] != "clusters" or cluster in args[2:3])
        if not is_own or any(each.startswith(_OTHER_TARGETS) for each in args):
            raise CommandFailed(
                f"`sixfold {' '.join(args[:2])}` could affect other users of this deployment. Name {cluster} after"
                " a verb of `clusters`, or run this test without --sixfold-source and --sixfold-shared"
            )
        if args[0] == "sql" and (self.database or "--login" in self.clone_options):
            raise CommandFailed(
                "`sixfold sql` would not use the role and database of --sixfold-source: use `connect()`"
            )
        for option, value in pairwise(part for each in args for part in each.split("=", 1)):
            if option == "--instance" or (option == "--to" and "failover" in args[:2]):
                self._check_instance(value, cluster)
        if has_target(args) and list(args[:3]) not in (
            ["faults", "kill", "writer"],
            ["faults", "kill", "reader"],
        ):
            self._check_instance("".join(args[2:3]), cluster)
        elif args[0] in ("faults", "instances") and "".join(args[1:2]).startswith("-"):
            raise CommandFailed(f"write the verb of `sixfold {args[0]}` before its options")


class GuestCluster(Cluster):
    """A clone whose processes and clock may be those of another machine or user."""

    def now(self) -> datetime:
        with self.connect() as session:
            return datetime.fromisoformat(rows(session, _NOW[self.engine])[0][0])

    def _kill(self, pid: int) -> None:
        self.run("faults", "kill", "writer")
