"""Clones in a deployment that others use, too: a running one, or one that pytest-xdist's workers share.

Invariant: `run` acts only on the clone that it is called on.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from cluster.engine import EngineName
from cluster.errors import CommandFailed
from sixfold.temporary.commands import Commands
from sixfold.testing.cluster import Cluster
from sixfold.testing.drivers import rows

_NOW: Final = {
    EngineName.POSTGRES: "SELECT to_json(clock_timestamp()) #>> '{}'",
    EngineName.MYSQL: "SELECT concat(utc_timestamp(6), '+00:00')",
}


@dataclass(frozen=True, slots=True)
class GuestCommands(Commands):
    """A runner that refuses commands for the whole deployment, and for other clusters."""

    def _admit(self, args: Sequence[str], cluster: str) -> dict[str, str]:
        if args[0] == "sql" and "--login" in self.clone_options:
            raise CommandFailed("`sixfold sql` would not use the role of --sixfold-source: use `connect()`")
        return self.guard_variables(cluster)


class GuestCluster(Cluster):
    """A clone whose processes and clock may be those of another machine or user."""

    def now(self) -> datetime:
        with self.connect() as session:
            return datetime.fromisoformat(rows(session, _NOW[self.engine])[0][0])

    def _kill(self, pid: int) -> None:
        self.run("faults", "kill", "writer")
