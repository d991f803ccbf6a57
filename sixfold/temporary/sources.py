"""A cluster or snapshot of a running deployment, whose clones take the place of a temporary deployment."""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple, TypeVar
from urllib.parse import urlsplit

from cluster.errors import CommandFailed
from operations.times import parse_duration
from sixfold.temporary.cluster import RunningCluster, temporary_clone
from sixfold.temporary.commands import Commands
from sixfold.temporary.prepared import Preparation

SOURCE_SYNTAX: Final = "[ROLE@]NAME[/DATABASE]"
DEFAULT_TTL: Final = "6 hours"

_Commands = TypeVar("_Commands", bound=Commands)


def parse_ttl(text: str) -> int:
    """Return the seconds for which a clone or a kept deployment lives. Raises CommandFailed."""
    if (seconds := int(parse_duration(text).total_seconds())) < 1:
        raise CommandFailed(f"the time to live must be at least a second, such as '{DEFAULT_TTL}'")
    return seconds


def deployment_variables(control: str) -> dict[str, str]:
    """Return the variables that reach a running deployment. A test may change its own environment later."""
    return {"SIXFOLD_CONTROL": control, "SIXFOLD_TOKEN": os.environ.get("SIXFOLD_TOKEN", "")}


class Source(NamedTuple):
    """What to clone, and how to log in to its clones."""

    name: str
    role: str | None
    database: str | None

    @classmethod
    def parse(cls, text: str) -> "Source":
        """Raises CommandFailed."""
        found = re.fullmatch(r"(?:([^@:/]+)@)?(\w[\w.-]*)(?:/(.+))?", text.strip())
        if found is None:  # the text may be a URL with a password
            raise CommandFailed(f"a source is {SOURCE_SYNTAX}, such as staging or app@staging/shop")
        return cls(found[2], found[1], found[3])

    def commands(self, kind: type[_Commands], dir: Path, control: str, ttl_s: int) -> _Commands:
        """Return a runner for the source's deployment. `dir` and `control` are --dir and --control."""
        options = ("--ttl", f"{ttl_s} s", *(("--login", self.role) if self.role else ()))
        variables, database = (
            deployment_variables(control),
            self.database or os.environ.get("SIXFOLD_DATABASE"),
        )
        return kind(dir.resolve(), -1, variables=variables, clone_options=options, database=database)

    @contextmanager
    def clone(self, commands: Commands, preparation: Preparation) -> Iterator[RunningCluster]:
        """Yield a prepared clone."""
        with temporary_clone(commands, self.name) as clone:
            parts = urlsplit(clone.url)
            if not parts.password and (parts.query or not clone.host.startswith("127.")):
                raise CommandFailed(
                    f"a deployment on several machines needs a role: give the source as ROLE@{self.name}"
                )
            preparation.run(clone)
            yield clone
