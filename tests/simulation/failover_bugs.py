"""The injected bugs that the failover simulation must detect (see bugs.py).

python -m tests.simulation.failover_bugs [--only NAME] [--seeds 40]
"""

import asyncio
import dataclasses
import sys
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any, Final

from tests.simulation import failovers
from tests.simulation.mutation_runner import run_all_bugs


def a_new_writer_does_not_wait_for_the_old_one() -> None:
    from db_instance.roles.writer import Writer

    async def at_once(self: Any, volume: Any) -> None:
        return

    Writer._until_alone = at_once  # type: ignore[method-assign]


def told_to_be_alone_too_early() -> None:
    """The control plane treats an unresponsive instance as dead."""
    from control_plane.failover.instance_health import InstanceHealth

    InstanceHealth.may_write = lambda self, id, term: False  # type: ignore[method-assign]


def two_writers() -> None:
    """Storage accepts commits of every epoch, and a replaced writer's lease never expires."""
    from storage_node.segment.chain import Chain
    from volume_client.writing.heartbeats import WriterLease

    Chain.check_writer = lambda self, epoch: None  # type: ignore[method-assign]
    WriterLease.expiry_s = property(lambda self: 1e12)  # type: ignore[assignment, method-assign]


def the_old_volume_keeps_its_writer_after_a_backtrack() -> None:
    from db_instance.roles.writer import Writer

    async def at_once(self: Any, volume: Any) -> None:
        await self._until_alone(volume)

    Writer._until_left = at_once  # type: ignore[method-assign]


def a_writer_stays_on_the_volume_that_was_left() -> None:
    """After a backtrack, the writer continues on the old volume."""
    from db_instance.roles.writer import Writer

    def accept(self: Any, assignment: Any) -> bool:
        return bool(assignment.writer == self.context.config.id)

    Writer.accept = accept  # type: ignore[method-assign]


def timelines_used_again() -> None:
    """After a backtrack, the writer reuses timeline numbers that readers already know."""
    from control_plane.state.state import State

    database = State.database

    def forgetful(self: Any, name: str) -> Any:
        return dataclasses.replace(database(self, name), histories_used=0)

    State.database = forgetful  # type: ignore[method-assign]


def local_cache_trusted_in_a_new_role() -> None:
    from volume_client.local.source import CacheSource

    async def nothing(self: Any, group: Any, since: Any, point: Any) -> Any:
        return []

    CacheSource._ask = nothing  # type: ignore[method-assign]


def promoted_reader_keeps_tracked_changes() -> None:
    from volume_client.local.tracking import TrackedChanges

    TrackedChanges.portions = lambda self: iter(())  # type: ignore[method-assign]


def siblings_index_is_trusted() -> None:
    from volume_client.local.borrowing import BorrowedPages

    open_sibling = BorrowedPages._open
    careless = SimpleNamespace(validate=lambda *_: asyncio.sleep(0, True))
    BorrowedPages._open = lambda self, files, source: open_sibling(self, files, careless)  # type: ignore[method-assign]


def siblings_disk_is_trusted() -> None:
    """The sibling has overwritten a page since it saved its index."""
    from volume_client.local.index import CacheIndex
    from volume_client.versions import Versions

    def unverified(self: Any, run: Any, data: Any) -> Any:
        lsns = [self._lsns[page % self.slots] for page in run] if self.has(run) else []
        return [(run, Versions(lsns, data))] if lsns else []

    CacheIndex.verified_parts = unverified  # type: ignore[method-assign]


def borrowed_pages_ignore_commits() -> None:
    from volume_client.local.borrowing import BorrowedPages

    BorrowedPages.forget = lambda self, pages: None  # type: ignore[method-assign]


def rebase_before_the_checkpoint() -> None:
    """The reader drops blocks that the writer has only in its buffers."""
    from db_instance.roles.rebasing import Rebasing

    Rebasing._until_checkpoint = lambda self: asyncio.sleep(0)  # type: ignore[method-assign]


def rebase_before_the_replay() -> None:
    """The reader gets blocks with changes that it has not replayed yet."""
    from db_instance.roles.rebasing import Rebasing

    Rebasing._until_replayed = lambda self, position: asyncio.sleep(0)  # type: ignore[method-assign]


FAILOVER_BUGS: Final[tuple[Callable[[], None], ...]] = (
    a_new_writer_does_not_wait_for_the_old_one,
    told_to_be_alone_too_early,
    two_writers,
    the_old_volume_keeps_its_writer_after_a_backtrack,
    a_writer_stays_on_the_volume_that_was_left,
    timelines_used_again,
    local_cache_trusted_in_a_new_role,
    promoted_reader_keeps_tracked_changes,
    siblings_index_is_trusted,
    siblings_disk_is_trusted,
    borrowed_pages_ignore_commits,
    rebase_before_the_checkpoint,
    rebase_before_the_replay,
)

_NEEDED_FAULTS: Final = {
    a_new_writer_does_not_wait_for_the_old_one: failovers.writer_loses_its_connections,
    two_writers: failovers.writer_loses_its_connections,
    a_writer_stays_on_the_volume_that_was_left: failovers.operator_backtracks,
    promoted_reader_keeps_tracked_changes: failovers.operator_fails_over,
    rebase_before_the_replay: failovers.replay_lags,
}

SIMULATIONS: Final = dict.fromkeys(FAILOVER_BUGS, failovers.simulate) | {
    bug: partial(failovers.simulate, faults=[fault]) for bug, fault in _NEEDED_FAULTS.items()
}

if __name__ == "__main__":
    sys.exit(run_all_bugs(SIMULATIONS, "python -m tests.simulation.failover_bugs"))
