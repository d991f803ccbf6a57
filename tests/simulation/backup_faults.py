"""The faults that backups.py adds to those of forks.py: faults of the object store and of uploaders."""

import asyncio
from collections.abc import Sequence

from tests.simulation.faults import Fault, FaultInjector
from tests.simulation.forks import FORK_FAULTS, ForkFaultInjector
from tests.simulation.sim_objects import StoreFaults


async def store_misbehaves(m: FaultInjector) -> None:
    faults = StoreFaults(*(m.rng.choice([0.0, 0.0, share]) for share in (0.2, 0.05, 0.1, 0.5, 0.3)))
    for store in m.world.stores.values():
        store.faults = faults
    try:
        await m.for_a_while()
    finally:
        for store in m.world.stores.values():
            store.faults = StoreFaults()


async def store_is_full(m: FaultInjector) -> None:
    m.world.stores["main"].faults = StoreFaults(full=1.0)
    try:
        await asyncio.sleep(m.rng.uniform(0.4, 1.0))
    finally:
        m.world.stores["main"].faults = StoreFaults()


async def second_uploader_comes_or_dies(m: FaultInjector) -> None:
    if m.world.second is None:
        m.world.start_second()
    else:
        await m.world.stop_second()


async def second_uploader_is_paused(m: FaultInjector) -> None:
    """The second uploader freezes in the middle of a round."""
    await m.world.stores["main"].until_asked()
    if (process := m.world.second) is not None and not process.paused:
        process.pause()
        try:
            await asyncio.sleep(m.rng.uniform(0.5, 6.0))
        finally:
            process.resume()


async def uploader_dies_during_a_round(m: FaultInjector) -> None:
    await m.world.stores["main"].until_asked()
    if m.world.control.serves:
        await m.world.control.stop()
        await m.world.control.start()


class BackupFaultInjector(ForkFaultInjector):
    """The fault injector of the backup simulation."""

    def faults(self) -> Sequence[tuple[Fault, float]]:
        return BACKUP_FAULTS


BACKUP_FAULTS = (
    *FORK_FAULTS,
    (store_is_full, 3),
    (store_misbehaves, 16),
    (second_uploader_comes_or_dies, 6),
    (second_uploader_is_paused, 8),
    (uploader_dies_during_a_round, 6),
)
