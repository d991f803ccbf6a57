"""Clones in a deployment that others use, too: a running one, or one that pytest-xdist's workers share.

Invariant: `run` acts only on the clone that it is called on.
"""

import os
import re
import secrets
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import quote, urlsplit

from cluster.engine import EngineName
from operations.errors import CommandFailed
from sixfold.testing.cluster import Cluster
from sixfold.testing.commands import Commands, has_target, url_in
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

    database: str | None = None
    """The database in the clones' URLs, if it is not the default one."""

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
        if has_target(args):
            self._check_instance("".join(args[2:3]), cluster)
        elif args[0] in ("faults", "instances") and "".join(args[1:2]).startswith("-"):
            raise CommandFailed(f"write the verb of `sixfold {args[0]}` before its options")

    @contextmanager
    def clone(self, source: str) -> Iterator["GuestCluster"]:
        """Yield a clone of a cluster or snapshot, and delete it at the end of the block."""
        unchecked = Commands(self.folder, self.in_use_fd, variables=self.variables)
        name = f"test-{secrets.token_hex(4)}"
        output = unchecked.run("clone", name, *self.clone_options, cluster=source)
        try:
            yield GuestCluster(self, name, url_in(output))
        finally:
            if name not in self.kept:
                unchecked.run("clusters", "delete", "--yes", name)


class GuestCluster(Cluster):
    """A clone whose processes and clock may be those of another machine or user."""

    def __init__(self, commands: Commands, name: str, url: str) -> None:
        assert isinstance(commands, GuestCommands)
        parts = urlsplit(url)
        if not (parts.password or re.fullmatch(r"[^,]*@127[\d.]+:\d+", parts.netloc)):
            raise CommandFailed(
                "a deployment on several machines needs a role: use --sixfold-source ROLE@NAME"
            )
        if commands.database:
            url = parts._replace(path=f"/{quote(commands.database, safe='')}").geturl()
        super().__init__(commands, name, url)
        self._guest = commands

    @contextmanager
    def clone(self) -> Iterator[Cluster]:
        with self._guest.clone(self.name) as clone:
            yield clone

    def now(self) -> datetime:
        with self.connect() as session:
            return datetime.fromisoformat(rows(session, _NOW[self.engine])[0][0])

    def _kill(self, pid: int) -> None:
        writer = self.writer()["id"]
        self.run("faults", "kill", writer)
        self.run("faults", "restart", writer)


class Source(NamedTuple):
    """A cluster or snapshot of the running deployment that the environment names."""

    name: str
    role: str | None
    database: str | None

    @classmethod
    def parse(cls, text: str) -> "Source":
        """Raises ValueError."""
        found = re.fullmatch(r"(?:([^@:/]+)@)?(\w[\w.-]*)(?:/(.+))?", text.strip())
        if found is None:  # the text may be a URL with a password
            raise ValueError(
                "--sixfold-source takes [ROLE@]NAME[/DATABASE], such as staging or app@staging/shop"
            )
        return cls(found[2], found[1], found[3])

    def commands(self, ttl_s: int) -> GuestCommands:
        options = ("--ttl", f"{ttl_s} s", *(("--login", self.role) if self.role else ()))
        # A test may change the environment and the working directory.
        variables = {name: os.environ.get(name, "") for name in ("SIXFOLD_CONTROL", "SIXFOLD_TOKEN")}
        folder = Path(os.environ.get("SIXFOLD_DIR") or ".sixfold").resolve()
        return GuestCommands(folder, -1, variables=variables, clone_options=options, database=self.database)
