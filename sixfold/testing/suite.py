"""Where a suite's clusters come from: its own deployment, a shared one, or a running one."""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from sixfold.testing.clone_pool import ClonePool
from sixfold.testing.cluster import Cluster
from sixfold.testing.commands import FIRST_CLUSTER, Commands
from sixfold.testing.database import Database
from sixfold.testing.guest import GuestCommands, Source
from sixfold.testing.prepared import Preparation
from sixfold.testing.shared import shared_folder
from sixfold.testing.temporary import KEPT_FILE, reserved_ports, temporary_folder
from volume.limits import GIB

KEPT_MAX: Final = 3
"""For each worker, because each kept clone has a server's memory."""

_MEMORY: Final = "SIXFOLD_MEMORY_BYTES"


class Suite:
    """A worker's cluster, and what the fixtures derive from it."""

    def __init__(
        self,
        cluster: Cluster,
        clone: Callable[[int], AbstractContextManager[Cluster]],
        pool: ClonePool | None,
        *,
        is_temporary: bool,
    ) -> None:
        self.cluster: Final = cluster
        self.clone: Final = clone
        """Yields a clone. Its argument is the number of later tests that need one."""
        self.pool: Final = pool
        self.is_temporary: Final = is_temporary
        self._kept = 0

    def keep(self, what: Cluster | Database, ttl_s: int) -> str | None:
        """Let a clone or database outlive the run. Return a line for the user, or None if too many are kept."""
        if self._kept == KEPT_MAX:
            return None
        self._kept += 1
        commands, parts = self.cluster.commands, urlsplit(what.url)
        name = what.name if isinstance(what, Cluster) else self.cluster.name
        commands.kept.update([name] if isinstance(what, Cluster) else [name, what.database])
        url = what.url.replace(f":{parts.password}@", "@", 1) if parts.password else what.url
        if not self.is_temporary:
            login = f"`sixfold clone {name} --cluster SOURCE --login {parts.username} --reuse`"
            password = f"; {login} prints its password" if parts.password else ""
            return f"{url} is kept until it expires, or until `sixfold clusters delete {name}`{password}"
        (file := commands.folder / KEPT_FILE).write_text(f"{ttl_s}\n")
        return f"{url} is kept for {ttl_s} s, or until `rm {file}`"


@contextmanager
def own_deployment(preparation: Preparation) -> Iterator[Suite]:
    with reserved_ports() as port, temporary_folder() as commands:
        cluster = preparation.start(_small(commands, preparation.options), port)
        with ClonePool(cluster) as pool:
            yield Suite(cluster, pool.clone, pool, is_temporary=True)


@contextmanager
def shared_deployment(preparation: Preparation, run_folder: Path) -> Iterator[Suite]:
    """Each worker's cluster is a clone of the prepared one, which is stopped."""

    def start(commands: Commands) -> None:
        with reserved_ports() as port:
            preparation.start(_small(commands, preparation.options), port).run(
                "clusters", "stop", FIRST_CLUSTER
            )

    with shared_folder(run_folder / f"sixfold-{preparation.digest}", start) as commands:
        variables = _small(commands, preparation.options).variables
        guest = GuestCommands(commands.folder, commands.in_use_fd, variables=variables)
        # The other workers use the idle CPU that spare clones need.
        with guest.clone(FIRST_CLUSTER) as cluster, ClonePool(cluster, spares_max=0) as pool:
            for _ in range(_readers_in(preparation.options)):
                cluster.add_reader()
            yield Suite(cluster, pool.clone, pool, is_temporary=True)


@contextmanager
def running_deployment(source: Source, preparation: Preparation, ttl_s: int) -> Iterator[Suite]:
    """The worker's cluster is a clone of the source, so nothing writes to the source."""
    commands = source.commands(ttl_s)

    @contextmanager
    def prepared_clone(following: int = 0) -> Iterator[Cluster]:
        with commands.clone(source.name) as clone:
            preparation.run(clone)
            yield clone

    with prepared_clone() as cluster:
        if source.role:  # a clone token may clone only its source
            yield Suite(cluster, prepared_clone, None, is_temporary=False)
        else:
            with ClonePool(cluster) as pool:
                yield Suite(cluster, pool.clone, pool, is_temporary=False)


def _readers_in(options: Sequence[str]) -> int:
    words = [part for each in options for part in each.split("=", 1)]
    return int(dict(pairwise(words)).get("--readers", 0))


def _small(commands: Commands, options: Sequence[str]) -> Commands:
    """Size buffers and caches as on the smallest machine. A capacity, the variable and `--set` override that."""
    if os.environ.get(_MEMORY) or any(each.startswith(("--min-acu", "--max-acu")) for each in options):
        return commands
    return replace(commands, variables={_MEMORY: str(GIB)})
