"""Where a suite's clusters come from: its own deployment, a shared one, or a running one."""

import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Final

from sixfold.temporary.cluster import temporary_clone
from sixfold.temporary.commands import FIRST_CLUSTER, Commands
from sixfold.temporary.folders import reserved_ports
from sixfold.temporary.prepared import Preparation, option_value
from sixfold.temporary.sources import Source
from sixfold.testing.clone_pool import ClonePool
from sixfold.testing.cluster import Cluster
from sixfold.testing.database import Database
from sixfold.testing.guest import GuestCluster, GuestCommands
from sixfold.testing.shared import shared_folder

KEPT_MAX: Final = 3
"""For each worker, because each kept clone has a server's memory."""


class Suite:
    """A worker's cluster, and what the fixtures derive from it."""

    def __init__(
        self,
        cluster: Cluster,
        clone: Callable[[int], AbstractContextManager[Cluster]],
        pool: ClonePool | None,
    ) -> None:
        self.cluster: Final = cluster
        self.clone: Final = clone
        """Yields a clone. Its argument is the number of later tests that need one."""
        self.pool: Final = pool
        self._kept = 0

    def keep(self, what: Cluster | Database, ttl_s: int) -> str | None:
        """Let a clone or database outlive the run. Return a line for the user, or None if too many are kept."""
        if self._kept == KEPT_MAX:
            return None
        self._kept += 1
        if isinstance(what, Cluster):
            return what.keep(ttl_s)
        self.cluster.commands.kept.add(what.database)
        return self.cluster.keep(ttl_s, what.database)


@contextmanager
def own_deployment(preparation: Preparation) -> Iterator[Suite]:
    with preparation.deployment() as started, ClonePool(cluster := Cluster.of(started)) as pool:
        yield Suite(cluster, pool.clone, pool)


@contextmanager
def shared_deployment(preparation: Preparation, run_folder: Path) -> Iterator[Suite]:
    """Each worker's cluster is a clone of the prepared one, which is stopped."""

    def start(commands: Commands) -> None:
        with reserved_ports() as port:
            preparation.start(commands, port).run("clusters", "stop", FIRST_CLUSTER)

    with shared_folder(run_folder / f"sixfold-{preparation.digest}", start) as commands:
        database = option_value(preparation.options, "--database")
        guest = preparation.sized(GuestCommands(commands.folder, commands.in_use_fd, database=database))
        with (
            temporary_clone(guest, FIRST_CLUSTER) as clone,
            # The other workers use the idle CPU that spare clones need.
            ClonePool(cluster := GuestCluster.of(clone), spares_max=0) as pool,
        ):
            for _ in range(int(option_value(preparation.options, "--readers") or 0)):
                cluster.add_reader()
            yield Suite(cluster, pool.clone, pool)


@contextmanager
def running_deployment(source: Source, preparation: Preparation, ttl_s: int) -> Iterator[Suite]:
    """The worker's cluster is a clone of the source, so nothing writes to the source."""
    dir, control = Path(os.environ.get("SIXFOLD_DIR") or ".sixfold"), os.environ.get("SIXFOLD_CONTROL", "")
    commands = source.commands(GuestCommands, dir, control, ttl_s)

    @contextmanager
    def prepared_clone(following: int = 0) -> Iterator[Cluster]:
        with source.clone(commands, preparation) as clone:
            yield GuestCluster.of(clone)

    with prepared_clone() as cluster:
        if source.role:  # a clone token may clone only its source
            yield Suite(cluster, prepared_clone, None)
        else:
            with ClonePool(cluster) as pool:
                yield Suite(cluster, pool.clone, pool)
