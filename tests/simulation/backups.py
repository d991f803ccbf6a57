"""The backup simulation: clusters are backed up, backtracked, cloned and restored at random times, under
faults.

Goal: the backup is complete at all times. Every time within the retention period, and every snapshot, is
restored as clients saw it. Everything else is eventually deleted.

Method: the real uploader, pruning and restore run on the machines of simulation.py with a simulated object
store. The results are compared with a ledger of all commits.

    python -m tests.simulation.backups --seeds 1-50
"""

import asyncio
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import backup.merging
import backup.store
import control_plane.backup.nodes
import control_plane.volumes.restore_points
import storage_node.compaction.constants
import storage_node.node
import storage_node.restore.fetching
from backup.contents import BackupIndex
from backup.restore_plan import chunks_from, earliest_us, plan_restore
from backup.snapshots import without_snapshot
from backup.store import BackupStore
from backup.verification import BackupVerifier
from cluster import volume_names
from cluster.scheduling.schedules import SnapshotRetention
from cluster.volume_names import restoring
from control_plane.backup import maintenance
from control_plane.state import rules
from control_plane.state.models.core import RestoreSpec
from control_plane.state.volumes.backups import snapshots_to_back_up
from control_plane.state.volumes.fork_points import ANY_LSN, Bound
from control_plane.state.volumes.ways_back import record_departure
from runtime.objects.access import ObjectStoreAccess
from tests.harness.listings import list_sizes
from tests.simulation.backup_faults import BACKUP_FAULTS, BackupFaultInjector, store_is_full
from tests.simulation.backup_ledger import Entry
from tests.simulation.backup_world import PACE, PAGES_PER_GROUP, BackupWorld
from tests.simulation.command_line import fault_options, main
from tests.simulation.faults import Fault, writer_dies_without_a_quorum
from tests.simulation.forks import PageWriter
from tests.simulation.nodes import replaced, small_limits
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_objects import SimObjects
from tests.simulation.trace import Trace, stop_capturing
from tests.simulation.virtual_loop import run
from volume.errors import ArchiveDamaged, NotRestorable, VolumeError
from volume.ids import VolumeId

SECONDS: Final = 8.0
_QUIET_S: Final = 90.0
_SCHEDULES_FROM_SEED: Final = 1000
"""Lower seeds, which caught_by.json refers to, run no scheduled snapshots and verifications."""
_SMALL: Final = {
    backup.merging: {"_CHUNKS_MIN": 2, "_MERGED_BYTES_MAX": 6_000},
    backup.store: {"_INDEXES_KEPT": 4},
    control_plane.backup.nodes: {"_TIMEOUT_S": 2.0},
    control_plane.volumes.restore_points: {"_POLL_S": 0.25},
    storage_node.node: {"_IDLE_TICK_S": 0.3},
    storage_node.compaction.constants: {"IDLE_TICK_S": 0.3},
    storage_node.restore.fetching: {"_OPENING_S": 1.5, "_RETRY_S_MAX": 2.0},
}


def _now_us() -> int:
    return int(1e6 * SimClock().now())


async def _until(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0.05)


class OperatorWorkload:
    """The workload of operator actions on the clusters."""

    def __init__(self, world: BackupWorld) -> None:
        self.world, self.rng, self.ledger = world, world.rng, world.commits
        self.keep_s = self.rng.choice([2, 5, 12])
        self.counts = Counter[str]()
        self.snapshots: dict[str, Entry] = {}
        """The snapshots that the backup must receive and keep."""
        self.clone_writers: list[PageWriter] = []
        self.closed = False

    async def ask(self, work: Callable[[], Awaitable[object]]) -> bool:
        """Run an operation in the control plane. It may have taken effect even if this returns False."""
        control = self.world.control
        await _until(lambda: control.serves)
        task = control.process.spawn(work)
        await asyncio.wait([task])
        await _until(lambda: control.serves)
        if task.cancelled():
            return False
        try:
            task.result()
        except ArchiveDamaged:
            raise
        except VolumeError as error:
            self.world.trace.note("refused", reason=repr(error))
            await asyncio.sleep(0.05)
            return False
        return True

    def name(self, kind: str) -> str:
        self.counts["names"] += 1
        return f"{kind}{self.counts['names']}"

    async def back_up(self, cluster: str) -> None:
        world, access = self.world, ObjectStoreAccess(f"/{cluster}")
        self.ledger.used[cluster] = [(0, world.state.volume(cluster).id)]
        while not await self.ask(lambda: world.backups.enable(cluster, access, keep_s=self.keep_s)):
            pass

    async def repeat(self, pause_s: float, *deeds: Callable[[], Awaitable[None]]) -> None:
        while not self.closed:
            await self.rng.choice(deeds)()
            await asyncio.sleep(self.rng.uniform(0, 2 * pause_s))

    async def _fork(self, name: str, newest: Bound | None = None) -> VolumeId | None:
        bound = self.rng.choice([newest, Bound(ANY_LSN, _now_us() - self.rng.randrange(1_500_000))])
        if not await self.ask(lambda: self.world.forks.fork("main", name, bound)):
            await self.delete(name)
            return None
        fork = self.world.state.volume(name)
        self.ledger.origins[fork.id] = self.ledger.at_lsn(fork.origin.source, fork.origin.lsn)
        self.ledger.note_durable(fork.id, self.ledger.origins[fork.id])
        return fork.id

    async def delete(self, name: str) -> None:
        while self.world.state.has_volume(name):
            await self.ask(lambda: self.world.control.metadata.change(rules.delete_volume, name))

    async def backtrack(self) -> None:
        """Backtrack in the same steps as Clusters.backtrack."""
        world, fork = self.world, self.name("main+")
        now = Bound(ANY_LSN, _now_us())  # a backtrack names a time before its request, however long it waits
        if self.counts["backtracks"] >= 2 or (id := await self._fork(fork, now)) is None:
            return

        async def switch() -> None:
            async with world.departures.leaving("main") as left:
                old = volume_names.retired("main", left.until_s)
                await world.control.metadata.change(
                    lambda state: rules.replace_volume(
                        record_departure(state, left), "main", fork, old, left.until_s
                    )
                )

        await self.ask(switch)
        if world.state.volume("main").id == id:
            self.ledger.used["main"].append((round(1e6 * world.state.retired_volumes()[-1].until_s), id))
            self.counts["backtracks"] += 1
            await asyncio.gather(*map(world.stop_writer, list(world.writers)))
            await world.start_writer()

    async def clone(self) -> None:
        if not self.clone_writers and await self._fork("clone"):
            self.clone_writers.append(await self.world.start_writer("clone"))
            await self.back_up("clone")
            self.counts["clones"] += 1

    async def snapshot(self) -> None:
        if len(self.snapshots) < 2 and (id := await self._fork(name := self.name("snapshot"))):
            self.snapshots[name] = self.ledger.origins[id]

    async def scheduled_snapshot(self) -> None:
        """Take the next day's snapshot. It must have every commit that was durable before."""
        self.counts["days"] += 1
        world, keep = self.world, SnapshotRetention(1, 1, 0)
        owed = self.ledger.durable[world.state.volume("main").id]
        job = partial(maintenance.take_snapshot, keep=keep, now_s=self.counts["days"] * 86_400)
        if await self.ask(lambda: world.backups.with_uploader("main", job)):
            index = await BackupStore(SimObjects(self.rng, world.stores["main"].stored)).index()
            (base,) = [each.base for each in index.snapshots if each.name.startswith("scheduled:")][-1:]
            found = self.ledger.at_lsn(VolumeId(int(base.name.split("/")[2].split("-")[0])), base.lsn)
            assert found.volume != owed.volume or owed in found.history(), f"{found} lacks {owed}"
            self.counts["scheduled"] += 1

    async def scheduled_verification(self) -> None:
        async def verify(uploader) -> None:
            problems = await maintenance.verify(uploader, SimClock())
            assert not problems, f"a false alarm: {problems[0]}"
            self.counts["verified"] += 1

        await self.ask(lambda: self.world.backups.with_uploader("main", verify))

    async def delete_snapshot(self) -> None:
        """Delete a snapshot from the deployment or from the backup."""
        archive = BackupStore(self.world.stores["main"])
        with suppress(VolumeError):
            index = await archive.index()
            for each in [each for each in index.snapshots if each.name in self.snapshots][:1]:
                if self.rng.random() < 0.5:
                    await self.delete(each.name)
                else:
                    del self.snapshots[each.name]
                    await archive.change(index.identity, partial(without_snapshot, old=each))


class RestoreChecker:
    """The checker that restores backups and compares them with the ledger."""

    def __init__(self, users: OperatorWorkload) -> None:
        self.users, self.world, self.rng, self.ledger = users, users.world, users.rng, users.ledger
        self._first_us: dict[str, int] = {}
        """By cluster: the earliest restorable time that its backup has ever offered."""

    def _frozen(self, cluster: str) -> BackupStore:
        """Return what would remain if all machines were lost now."""
        return BackupStore(SimObjects(self.rng, dict(self.world.stores[cluster].stored), way_s=0.0))

    async def _times(self, cluster: str, archive: BackupStore, index: BackupIndex) -> range:
        """Return the times that the backup must be able to restore. Raises NotRestorable."""
        end_us = (await plan_restore(archive, index)).mark.time_us
        first_us = self._first_us.setdefault(cluster, min(earliest_us(it) for it in index.spans if it.bases))
        archived = [span for span in index.spans if span.bases][-1].volume
        left_us = [since_us for since_us, volume in self.ledger.used[cluster] if volume > archived]
        return range(max(first_us, _now_us() - self.users.keep_s * 10**6), min([end_us, *left_us]))

    async def inspect(self, *, at_rest: bool = False) -> None:
        for cluster in list(self.ledger.used):
            archive = self._frozen(cluster)
            try:
                index = await archive.index()
                times = await self._times(cluster, archive, index)
            except NotRestorable:
                assert cluster not in self._first_us, f"the backup of {cluster} was restorable before"
                continue
            problems = (await BackupVerifier(archive).run(index)).problems
            assert not problems, problems[0]
            volume = [span for span in index.spans if span.bases][-1].volume
            self.ledger.note_durable(
                volume, self.ledger.at_lsn(volume, (await plan_restore(archive, index)).mark.lsn)
            )
            for time_us in (times[0], *self.rng.choices(times, k=6)) if times else ():
                await self._compare_restore_plan(cluster, archive, index, time_us, at_rest)

    async def _compare_restore_plan(
        self, cluster: str, archive: BackupStore, index: BackupIndex, time_us: int, at_rest: bool
    ) -> None:
        try:
            mark = (await plan_restore(archive, index, time_us)).mark
        except NotRestorable:
            waits = not at_rest and not all(span.bases for span in index.spans)
            if not waits and not self.world.trace.logged["warning:backup.gap"]:
                raise
        else:
            found = self.ledger.at_lsn(self.ledger.volume_at(cluster, time_us), mark.lsn)
            self.ledger.verify(cluster, time_us, found)
            for page, number in found.pages.items():
                end = mark.end_of(page // PAGES_PER_GROUP)
                assert end > self.ledger.entries[number].parent.lsn, (
                    f"a restore of {found} would lose page {page}"
                )
            self.users.counts["times"] += 1

    async def restore_some_time(self) -> None:
        cluster = self.rng.choice(list(self.ledger.used))
        archive = self._frozen(cluster)
        with suppress(NotRestorable):
            if times := await self._times(cluster, archive, await archive.index()):
                time_us = self.rng.choice(times)
                if found := await self._restore(cluster, time_us):
                    self.ledger.verify(cluster, time_us, found)

    async def _restore(self, cluster: str, time_us: int | None = None, snapshot: str = "") -> Entry | None:
        """Restore a volume, read and write it at once, and read it again when all layers are fetched.

        Returns None if the restore was rejected.
        """
        world, name = self.world, self.users.name("restored")
        spec = RestoreSpec(name, f"/{cluster}", time_us, snapshot)
        await self.users.ask(lambda: world.restores.begin(ObjectStoreAccess(spec.url), spec))
        await _until(lambda: not world.state.has_volume(restoring(name)))
        if not world.state.has_volume(name):
            return None
        found = await self._open(name)
        await _until(lambda: world.state.volume(name).restored.complete)
        owed = self.ledger.durable[world.state.volume(name).id]
        assert owed in (await self._open(name)).history(), f"{name} has lost {owed}"
        await self.users.delete(name)
        self.users.counts["restores"] += 1
        return found

    async def _open(self, name: str) -> Entry:
        writer = await self.world.start_writer(name)
        await writer.opened.wait()
        await asyncio.sleep(0.1)
        await self.world.stop_writer(writer)
        return self.world.found[writer.name]

    async def check_final_state(self) -> None:
        await self.inspect(at_rest=True)
        for cluster in self.ledger.used:
            await self._check_nothing_is_left(self._frozen(cluster))
        await asyncio.gather(
            *map(self._check_end, self.ledger.used),
            *map(self._check_snapshot, self.users.snapshots),
        )

    async def _check_end(self, cluster: str) -> None:
        found = await self._restore(cluster)
        assert found is not None, f"{cluster} cannot be restored"
        self.ledger.verify(cluster, _now_us(), found)

    async def _check_snapshot(self, name: str) -> None:
        found, wanted = await self._restore("main", snapshot=name), self.users.snapshots[name]
        assert found is wanted, f"{name} is restored as {found}, and was {wanted}"
        self.users.counts["snapshots"] += 1

    async def _check_nothing_is_left(self, archive: BackupStore) -> None:
        index = await archive.index()
        too_old_us = _now_us() - 1e6 * (self.users.keep_s + 2 * PACE.prune_s)
        needed = {entry.name for entry in index.bases}
        for entry in index.bases:
            layers = (await archive.base(entry)).layers
            needed |= {part for group in layers for layer in group for part in layer.parts}
        for span in index.spans:
            start = span.bases[0].lsn if span.bases else span.start.lsn
            needed.add(span.completion_name)
            needed |= {chunk.name async for chunk in chunks_from(archive, span, start)}
            assert all(base.time_us > too_old_us for base in span.bases[1:]), (
                f"an old base backup was not pruned: {span}"
            )
        young = ("index/", f"layers/{index.generation}/", f"bases/{index.generation}/")
        left = {name for name in await list_sizes(archive.objects) if not name.startswith(young)} - needed
        if left and not index.locks:
            await asyncio.sleep(2 * PACE.prune_s)
            left &= self.world.stores[index.cluster].stored.keys()
            assert not left, f"unused objects were not pruned: {sorted(left)[:3]}"


def simulate(seed: int, *, echo: bool = False, faults: Sequence[Fault] = ()) -> dict[str, int]:
    """Run one seed, and count what happened. Raises AssertionError, with the seed in its message."""
    trace = Trace(echo=echo)
    trace.capture_events()
    try:
        with small_limits(seed), replaced(_SMALL):
            return run(_run_seed(seed, trace, faults))
    except Exception as error:
        again = f"python -m tests.simulation.backups --seed {seed}{fault_options(faults)}"
        raise AssertionError(f"seed {seed}: {type(error).__name__}: {error}; {again}") from error
    finally:
        stop_capturing()


async def _run_seed(seed: int, trace: Trace, faults: Sequence[Fault]) -> dict[str, int]:
    world = BackupWorld(seed, trace)
    users = OperatorWorkload(world)
    try:
        async with asyncio.timeout(SECONDS + _QUIET_S):
            await world.until_failure(_scenario(world, users, faults, seed >= _SCHEDULES_FROM_SEED))
    except TimeoutError:
        troubles = {name: each.errors for name, each in world.backups.uploaders.items()}
        raise AssertionError(f"not quiescent: {troubles}\n  {world.describe()}") from None
    await world.control.stop()
    world.control.close()
    del users.counts["names"]
    return {
        "seed": seed,
        **users.counts,
        **{f"deleted_{folder}": count for folder, count in world.stores["main"].deleted.items()},
        "replaced": trace.logged["info:repair.done"] + trace.logged["info:move.done"],
        "gaps": trace.logged["warning:backup.gap"],
    }


def _is_backed_up(world: BackupWorld, time_s: float) -> bool:
    return all(
        each.current_at_s > time_s
        and not (
            each.errors or each.copying.locked() or snapshots_to_back_up(world.state, cluster, each.index)
        )
        for cluster, each in world.backups.uploaders.items()
    )


async def _scenario(
    world: BackupWorld, users: OperatorWorkload, faults: Sequence[Fault], has_schedules: bool
) -> None:
    auditor, injector = RestoreChecker(users), BackupFaultInjector(world, faults)
    await world.start()
    await (await world.start_writer()).opened.wait()
    await asyncio.sleep(0.3)
    await users.back_up("main")
    await asyncio.sleep(0.5)
    await store_is_full(injector)  # chance alone rarely combines these with a running uploader
    await writer_dies_without_a_quorum(injector)
    if world.rng.random() < 0.6:
        world.start_second()
    jobs = (users.scheduled_snapshot, users.scheduled_verification) if has_schedules else ()
    using = asyncio.gather(
        *(users.repeat(1.0, job) for job in jobs),
        users.repeat(2.0, users.backtrack, users.clone, users.snapshot, users.delete_snapshot),
        users.repeat(4.0, auditor.restore_some_time),
        users.repeat(1.5, auditor.inspect),
    )
    using.add_done_callback(world._on_ended)
    await injector.run(SECONDS)
    users.closed = True
    await injector.repair_all()
    await using
    await asyncio.sleep(0.5)
    for writer in (*world.writers, *users.clone_writers):
        await world.stop_writer(writer)
    await world.stop_second()
    await _until(partial(_is_backed_up, world, SimClock().now()))
    await users.ask(world.backups.write_last_log)
    await asyncio.sleep(1.5 * PACE.prune_s)
    await auditor.check_final_state()


if __name__ == "__main__":
    sys.exit(main(simulate, "backups", __doc__, BACKUP_FAULTS))
