"""The simulated deployment: real storage nodes and instances, with simulated disks, network and time."""

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from control_plane.state.models.core import Group
from db_instance.files import PagesMissing
from db_instance.files.pages import Run
from runtime.objects.keyring import Keyring
from runtime.system.disk_load import DiskUse
from storage_node.node import StorageNode
from storage_node.store.segment_store import SegmentStore
from tests.harness.checkers.file_system import check
from tests.simulation import append_only_file, bank, control, high_pages, histories, log_programs, programs
from tests.simulation.append_only_file import AppendOnlyFile
from tests.simulation.bank import EXPECTED, Bank, Ledger
from tests.simulation.control import Control
from tests.simulation.difference_checker import DifferenceChecker, fingerprint_every_page
from tests.simulation.durability_checker import DurabilityChecker
from tests.simulation.histories import Histories
from tests.simulation.idle_checker import IdleChecker
from tests.simulation.instance import Instance, volume_files
from tests.simulation.log_programs import MYSQL, POSTGRES, LogModel, LogPrograms
from tests.simulation.nodes import has_fast_paths, start_node, tiny_budget
from tests.simulation.open_files import OpenFiles
from tests.simulation.process import Process
from tests.simulation.programs import Model, Programs
from tests.simulation.promise_checker import PromiseChecker
from tests.simulation.sim_append import SimAppend
from tests.simulation.sim_cache import LeftoverCaches
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_disk import KEY, SimDisk
from tests.simulation.sim_mount import SimMount
from tests.simulation.sim_read_threads import SimReadThreads
from tests.simulation.sim_transport import Network
from tests.simulation.sim_workers import SimWorkers, has_workers
from tests.simulation.trace import Trace
from volume.disk_state import DiskState
from volume.errors import VolumeError
from volume.ids import Epoch, GroupId, Lsn, PageNumber, VolumeId
from volume.limits import MIB
from volume.page import ZERO_PAGE
from volume.quorum import COPIES, COPY_CHOICES
from volume.timeline import Timeline
from volume_client.opening import ClosedVolume
from volume_client.volume import Volume, VolumeSettings

_LOOK_EVERY_S = 0.03
ZONES = {"s1": "az1", "s2": "az1", "s3": "az2", "s4": "az2", "s5": "az3", "s6": "az3"}
"""The six nodes of a run that may need them. Up to two spare nodes join them, or three in a run with many groups."""

_SMALL_GROUP_PAGES = 24


@dataclass(slots=True)
class Node:
    """A storage node's machine. Its disk survives its processes."""

    name: str
    disk: SimDisk
    clock: SimClock = field(default_factory=SimClock)
    process: Process | None = None
    service: StorageNode | None = None
    keyring: Keyring | None = None
    damaged: bool = False
    """Whether bits have flipped, or writes have failed, since the last check."""
    acknowledged: dict[tuple[VolumeId, GroupId], tuple[Lsn, Epoch]] = field(default_factory=dict)
    """What its segments had acknowledged when it stopped, and in which timeline."""
    promises: PromiseChecker = field(default_factory=PromiseChecker)

    def start_scrub(self) -> None:
        if self.process is not None and self.service is not None:
            self.process.call_soon(self.service.scrub.start)

    def note_acknowledged(self) -> None:
        segments = self.service.host.segments.values() if self.service is not None else ()
        self.acknowledged = {
            segment.key: (segment.chain.durable_scl, segment.chain.timeline.epoch)
            for segment in segments
            if segment.failed is None and not segment.group_slot.removed
        }
        if self.service is not None:
            self.promises.on_stop(self.service)
        self.damaged |= self.disk.faults.broken or self.disk.faults.full

    def check_acknowledged(self) -> None:
        """Check that the disk still has what it had acknowledged, unless it was corrupted."""
        assert self.service is not None
        for key, (scl, epoch) in self.acknowledged.items() if not self.damaged else ():
            segment = self.service.host.segments.get(key)
            assert segment is not None, f"{self.name} has lost its segment of pg{key[1]}"
            if segment.failed is None and segment.chain.timeline.epoch == epoch:
                now = segment.chain.scl
                assert now >= scl, f"{self.name} acknowledged lsn {scl} of {segment.id} and has {now}"
        if not self.damaged:
            self.promises.check_after_restart(self.service)
        # Read errors that continue can also affect the next start.
        self.damaged = bool(self.disk.faults.unreadable)


@dataclass(frozen=True, slots=True)
class Membership:
    """A group's voting members since an epoch, and the last LSN that was acknowledged before that."""

    epoch: int
    voters: frozenset[str]
    acknowledged: Lsn


@dataclass(slots=True)
class Writer:
    """A writer's process, with its instance and its workloads."""

    name: str
    process: Process
    instance: Instance
    clock: SimClock
    opened: asyncio.Event = field(default_factory=asyncio.Event)
    programs: Programs | None = None
    append_only: AppendOnlyFile | None = None
    logs: LogPrograms | None = None
    running: list[asyncio.Task[None]] = field(default_factory=list)
    """The tasks of the programs, which are also in `clients`."""
    clients: list[asyncio.Task[None]] = field(default_factory=list)
    task: asyncio.Task[None] = field(init=False)
    """The main task. It completes when the writer is fenced, or on a fatal error."""


def has_saturated_disks(seed: int) -> bool:
    """Two of seven seeds from 5000 on. The others include the seeds that are selected for their coverage."""
    return seed >= 5000 and seed % 7 in (1, 3)


def is_encrypted(seed: int) -> bool:
    """Every third seed from 1000 on.

    Lower seeds are selected for their coverage, which other file sizes would change.
    """
    return seed >= 1000 and seed % 3 == 0


def has_many_groups(seed: int) -> bool:
    """Two in eleven seeds from 3000 on, unless they have high pages. Their groups lie on different sets of nine nodes."""
    return seed >= 3000 and seed % 11 in (1, 2) and not high_pages.has_high_pages(seed)


def has_one_copy(seed: int) -> bool:
    """A tenth of the random seeds, and none of those that are selected for their coverage."""
    return seed // 1_000_000 % 10 == 9


def changes_copies(seed: int) -> bool:
    """A third of the random seeds, and none of those that are selected for their coverage."""
    return seed >= 5_000_000 and seed // 3 % 3 == 0


def first_copies(seed: int) -> int:
    """The number of copies at the start. Of the random seeds that never change it, a sixth have three."""
    if changes_copies(seed):
        return COPY_CHOICES[seed // 9 % 3]
    return 3 if seed >= 5_000_000 and seed // 3 % 9 == 1 else COPIES


class World:
    """The state of one run: its machines, workloads, models and counters."""

    newest: "World | None" = None
    """The mutation test runner inspects this object during the run."""

    def __init__(
        self,
        seed: int,
        trace: Trace,
        *,
        has_high_pages: bool = False,
        has_many_groups: bool = False,
        has_one_copy: bool = False,
    ) -> None:
        self.has_high_pages = has_high_pages
        self.rng = random.Random(seed)
        self.trace = trace
        self._has_saturated_disks = has_saturated_disks(seed)
        self._has_workers = has_workers(seed)
        self.network = Network(self.rng)
        self.key = KEY if is_encrypted(seed) else None
        self.changes_copies = changes_copies(seed)
        self.copies = 1 if has_one_copy else first_copies(seed)
        """The number of copies that is wanted now."""
        self.keeps_six_copies = self.copies == COPIES and not self.changes_copies
        self.watch = DurabilityChecker(self.key)
        self._differences = DifferenceChecker(trace.bugs.append)
        self.ledger = Ledger()
        self.bank = Bank(self.rng, self.ledger, padding_max=self.rng.choice([0, 3_000, 20_000]))
        self.histories = Histories(self.rng)
        self.programs = Model({}, {})
        """The model of the programs' directory."""
        self.append_only = AppendOnlyFile()
        self.logs = LogModel(POSTGRES if seed % 2 else MYSQL)
        self.has_fast_paths = has_fast_paths(seed)
        self.counts = Counter[str]()
        self.closed: dict[str, ClosedVolume] = {}
        """By volume: what the last writer that has closed it passes to all later ones."""
        self._closes_volumes = seed > 10  # none that caught_by.json refers to
        """The counters of the fast paths, by their names in Outcome."""
        self.bank.on_acknowledged = self._check_durable
        spares = self.rng.choice([0, 1, 2])
        self.zones = ZONES | {
            f"s{7 + number}": self.rng.choice(["az1", "az2", "az3"]) for number in range(spares)
        }
        if has_many_groups:
            self.zones = ZONES | {"s7": "az1", "s8": "az2", "s9": "az3"}
        if self.copies == 1 and not self.changes_copies:
            self.zones = {"s1": "az1"}
        if self.copies == 3 and not self.changes_copies:
            self.zones = {name: az for name, az in self.zones.items() if name not in ("s2", "s4", "s6")}
        self.nodes = {name: Node(name, SimDisk(self.rng)) for name in self.zones}
        for name, node in self.nodes.items():
            self.watch.attach(name, node.disk)
        self.writers: list[Writer] = []
        """The live writers, in the order of their start."""
        self.openings = 0
        self.checked_lsns = 0
        self.pages_compared = 0
        self.bits_flipped = 0
        self.writers_died_halfway = 0
        """Writers that died during a commit that was partly sent."""
        self.gaps_left = 0
        """Writers that died and left log after a gap that cannot be filled."""
        self.stopped_cleanly = 0
        self.engines = 0
        """Engines that started after another one on the same mount had died."""
        self.splits = 0
        """Writes that arrived in two pieces."""
        self.disks_lied = 0
        self.disks_unreadable = 0
        self.disks_lost = 0
        self.faults_during_copies = 0
        """Faults that hit while a node was being filled."""
        self.broken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Completes at the first unexpected error anywhere in the run."""
        self._checked: dict[int, Lsn] = {}
        """By epoch: how far the disks were compared with what was acknowledged."""
        self._restarts: list[asyncio.Task[None]] = []
        self._memberships: dict[GroupId, Membership] = {}
        self._acknowledged = Lsn(0)
        """The last acknowledged LSN at the last check of the members."""
        self._newest = Timeline(Epoch(0))
        """The newest timeline that any segment has had. The running segments may all be behind it."""
        self.caches = LeftoverCaches(seed)
        self._cache_mib = self.rng.choice([0, 1])
        self._pages_per_group = self.rng.choice([128, 256, 512])
        if has_high_pages:
            self._pages_per_group = high_pages.PAGES_PER_GROUP
        if has_many_groups:
            self._pages_per_group = _SMALL_GROUP_PAGES
        self.control = Control(self.network, self.rng, list(self.zones.items()), self._pages_per_group * 4096)
        self.control.copies = self.copies
        self.control.history_budget = tiny_budget(seed)
        World.newest = self

    async def start(self) -> None:
        asyncio.create_task(self.watch_segments()).add_done_callback(self._on_ended)
        await self.control.start()
        for name in self.nodes:
            await self.start_node(name)

    async def watch_segments(self) -> None:
        """Check that no segment takes back an acknowledgement, except for a newer timeline."""
        told: dict[SegmentStore, tuple[Epoch, Lsn]] = {}
        idle: dict[StorageNode, IdleChecker] = {}
        while True:
            await asyncio.sleep(_LOOK_EVERY_S)
            services = [node.service for node in self.nodes.values() if node.service is not None]
            segments = [segment for service in services for segment in service.host.segments.values()]
            for segment in segments:
                if segment.chain.timeline.epoch > self._newest.epoch:
                    self._newest = segment.chain.timeline
            self._check_new_members()
            idle = {service: idle.get(service) or IdleChecker(service) for service in services}
            for checker in idle.values():
                checker.check()
            for node in self.nodes.values():
                if node.service is not None:
                    node.promises.check(node.service)
                if node.service is not None and node.service.must_restart.is_set():
                    # Act as the process supervisor: the node has exited in order to restart.
                    node.service.must_restart.clear()
                    task = asyncio.create_task(self._restart(node))
                    task.add_done_callback(self._on_ended)
                    self._restarts.append(task)
            for segment in segments:
                now = segment.chain.timeline.epoch, segment.chain.durable_scl
                before = told.get(segment, now)
                assert now >= before, f"{segment.id}: (epoch, scl) {before}, and later {now}"
                told[segment] = now

    def _check_new_members(self) -> None:
        """After a membership change, check that all acknowledged log is on four of the new members.

        A member that has got its vote must also have what was acknowledged when its filling started.
        """
        acknowledged = max(self._checked.values(), default=Lsn(0))
        for group in self.control.groups():
            now = Membership(
                group.membership_epoch, frozenset(member.node for member in group.voters), self._acknowledged
            )
            before = self._memberships.get(group.id, now)
            if before.epoch == now.epoch:
                self._memberships.setdefault(group.id, now)
                continue
            self._memberships[group.id] = now
            voters = {} if self.keeps_six_copies else self._voters()
            few = self.watch.too_few_of_what_counts(
                acknowledged, self._newest.counts, voters | {group.id: _by_slot(group)}
            )
            assert not few, f"members {sorted(now.voters)} of pg{group.id}, but (lsn, disks): {few[:5]}"
            for node in sorted(now.voters - before.voters):
                lacks = self.watch.lacking(node, group.id, before.acknowledged, self._newest.counts)
                assert not lacks, f"{node} votes in pg{group.id}, and lacks lsns {lacks[:5]}"
        self._acknowledged = acknowledged

    def describe(self) -> str:
        """Describe the state of all processes, for a run that does not become quiescent."""
        rows = [f"{len(self.ledger.acknowledged)} acknowledged"]
        for group in self.control.groups():
            members = ", ".join(
                f"{member.slot}: {member.node}{' filling' if member.filling else ''}"
                for member in group.members
            )
            rows.append(f"pg{group.id} membership {group.membership_epoch}: {members}")
        rows += self._describe_writers()
        for name, node in self.nodes.items():
            for segment in node.service.host.segments.values() if node.service is not None else ():
                chain = segment.chain
                rows.append(
                    f"{name} {segment.id} {segment.state}: scl {chain.durable_scl} of {chain.scl},"
                    f" vdl {chain.known_vdl}, epochs {chain.promised}/{chain.timeline.epoch},"
                    f" flushed {segment.flushed_lsn}, log from {segment.layers.log_start},"
                    f" membership {segment.group_slot.membership.epoch}"
                )
        return "\n  ".join(rows)

    def _describe_writers(self) -> Iterator[str]:
        for writer in self.writers:
            volume = writer.instance.volume
            lsns = (
                f"vdl {volume.vdl}, waits for {volume.status.waits_for!r}"
                if volume is not None
                else "no volume"
            )
            yield f"{writer.name} {writer.instance.state}: {lsns}"

    # Storage nodes

    def _saturate(self, disk: SimDisk, zone: str) -> None:
        """The nodes of a zone share a device, which is saturated for three quarters of the time."""
        period_s, now = self.rng.uniform(2.0, 20.0), asyncio.get_running_loop().time
        disk.load = DiskUse(
            DiskState.SATURATED, self.rng.choice([250.0, 3000.0]), self.rng.uniform(0.004, 0.04), zone
        )
        disk.has_room = lambda: now() % period_s < period_s / 4

    async def start_node(self, name: str) -> None:
        node = self.nodes[name]
        assert node.process is None
        if self._has_saturated_disks:
            self._saturate(node.disk, self.zones[name])
        node.process = Process(name)
        host = self.network.host(name, node.process)
        self.trace.note("start", node=name)
        process = node.process
        try:
            node.service = await start_node(
                name,
                self.zones[name],
                node.disk,
                host,
                process,
                node.clock,
                self.rng,
                node.keyring,
                self.key,
                SimAppend(process, node.disk, self.rng, self.counts) if self.has_fast_paths else None,
                SimReadThreads(process, self.rng, self.counts) if self.has_fast_paths else None,
            )
        except (OSError, VolumeError, asyncio.CancelledError) as error:
            faults = node.disk.faults
            if node.process is not process:
                return  # it was killed during its start
            if not (
                faults.broken or faults.full or faults.unreadable or isinstance(error, asyncio.CancelledError)
            ):
                raise
            # A process that cannot start exits. A fault restarts it later, as a supervisor would.
            self.trace.note("not_started", node=name, reason=repr(error))
            await self.stop_node(name, power_cut=False)
        else:
            node.check_acknowledged()
            if host.handlers is not None:
                host.handlers = node.promises.watching(host.handlers)
            for task in node.service._tasks:
                task.add_done_callback(lambda task: self._on_ended(task) if process.alive else None)

    async def _restart(self, node: Node) -> None:
        self.trace.note("restarts", node=node.name)
        await self.stop_node(node.name, power_cut=False)
        if node.process is None:
            await self.start_node(node.name)

    async def stop_node(self, name: str, *, power_cut: bool, disk_lost: bool = False) -> None:
        node = self.nodes[name]
        if node.process is None:
            return
        self.trace.note("disk_lost" if disk_lost else "power_cut" if power_cut else "kill", node=name)
        self.network.kill(name)
        node.note_acknowledged()
        if disk_lost:
            node.acknowledged.clear()
            node.promises = PromiseChecker()
            node.disk.kill()
            node.disk = SimDisk(self.rng)
            self.disks_lost += 1
        else:
            node.disk = node.disk.crash() if power_cut else node.disk.kill()
        self.watch.attach(name, node.disk)
        process, node.process, node.service = node.process, None, None
        await process.kill()

    # Writers

    async def start_writer(self) -> Writer:
        """Start an instance that opens the volume. Its clients start after that."""
        self.openings += 1
        name = f"w{self.openings}"
        process = Process(name)
        settings = VolumeSettings(
            az=self.rng.choice(["az1", "az2", "az3"]),
            cache_bytes=self._cache_mib * MIB,
            workers=SimWorkers(self.rng, self.counts) if self._has_workers else None,
            fingerprint_bytes=(MIB, MIB, MIB // 64)[self.openings % 3],
        )
        clock = SimClock()
        instance = Instance(
            name, control.ADDRESS, self.network.host(name, process), clock, self.rng, settings
        )
        writer = Writer(name, process, instance, clock)
        self.writers.append(writer)
        self.trace.note("start", writer=name)
        writer.task = process.spawn(lambda: self._run_writer(writer))
        writer.task.add_done_callback(self._on_ended)
        return writer

    async def _run_writer(self, writer: Writer) -> None:
        """Run a writer: open the volume, check its content, and serve clients until fenced or killed."""
        instance = writer.instance
        try:
            volume = await instance.open_volume(self.closed.get("main"))
            self._differences.watch(volume)
            self._check_what_was_recovered(volume)
            await self.caches.give_to(volume)
            if volume.epoch % 2:
                fingerprint_every_page(volume)
            if self.has_high_pages:
                await high_pages.make_sparse(volume)
            found = await _examine_files(volume, high_pages.USABLE if self.has_high_pages else ())
            assert not found, f"the file system is inconsistent: {found[:3]}"
            await instance.open_files(self.logs.engine.file_names)
        except VolumeError as error:
            self.trace.note("ended", writer=writer.name, reason=error)
            return
        before = set(self.ledger.in_doubt)
        serving = asyncio.create_task(instance.serve())
        while not serving.done():
            try:
                await self.bank.set_up(instance)
                await self.histories.set_up(instance)
                await self._take_over(writer, before)
                break
            except EXPECTED as error:
                self.trace.note("not_open_yet", writer=writer.name, reason=repr(error))
                await asyncio.sleep(_LOOK_EVERY_S)
        self.trace.note("ended", writer=writer.name, reason=await serving)

    def _check_what_was_recovered(self, volume: Volume) -> None:
        """Check that all readable log is on four disks before the first write, however little the last writer
        completed.
        """
        voters = {} if self.keeps_six_copies else self._voters()
        few = self.watch.too_few_of_what_counts(volume.vdl, volume._opened.recovered.timeline.counts, voters)
        assert not few, f"opened at vdl {volume.vdl}, but (lsn, disks): {few[:5]}"

    def is_newest(self, instance: Instance) -> bool:
        """Return False for a writer that may have been replaced, and so may see stale data."""
        return instance.volume is not None and instance.volume.epoch == self.control.newest_epoch

    async def _take_over(self, writer: Writer, before: set[int]) -> None:
        """Check the volume's content, and then start the clients."""
        instance = writer.instance
        assert instance.files is not None
        owed = self.ledger.owed()
        seen = await self._read_ledger(instance)
        self.ledger.verify(seen, owed)
        files = await programs.read_back(instance.files)
        written = await append_only_file.read_back(instance.files)
        logs = await log_programs.read_back(instance.files, self.logs.engine)
        if self.is_newest(instance):
            self.ledger.settle(seen, before)
            self.programs = self.programs.for_next_writer(files)
            writer.programs = Programs(instance.files, self.programs, self.rng)
            self.append_only = writer.append_only = self.append_only.for_next_writer(written)
            self.logs = self.logs.for_next_writer(logs)
            writer.logs = LogPrograms(self._mount(writer), self.logs, self.rng)
        writer.opened.set()
        self.trace.note("opened", writer=writer.name, rows=len(seen), files=len(files))
        work = [self.bank.client(instance) for _ in range(3)]
        work += [self.bank.reader(instance), self.histories.client(instance)]
        writer.clients = [asyncio.create_task(each) for each in work]
        if writer.programs is not None and writer.append_only is not None:
            running = [writer.programs.run("a"), writer.programs.run("b")]
            running.append(writer.append_only.run(instance.files, self.rng))
            writer.running = [asyncio.create_task(each) for each in running]
            writer.running.append(writer.process.spawn(writer.logs.run, outside=True))
            writer.clients += writer.running
        for task in writer.clients:
            task.add_done_callback(self._on_ended)

    def _mount(self, writer: Writer) -> SimMount:
        return SimMount(
            writer.instance.files,
            writer.process,
            writer.clock,
            self.rng,
            self.counts,
            partial(self._check_durable, writer.instance),
            has_fast_path=self.has_fast_paths,
        )

    def begin_bursts(self) -> bool:
        """Make the log programs commit now. Returns False if there are none."""
        running = [writer.logs for writer in self.writers if writer.logs is not None]
        for logs in running:
            logs.begin_burst()
        return bool(running)

    def read_often(self, writer: Writer) -> None:
        """Add a client that queries the writer's engine for as long as the process lives."""
        reading = writer.process.spawn(lambda: self.bank.reader(writer.instance, 40.0))
        reading.add_done_callback(self._on_ended)

    def _on_ended(self, task: "asyncio.Task[None]") -> None:
        """Handle the end of a task that should run for ever: it was killed, or had an unexpected error."""
        if not task.cancelled() and (error := task.exception()) is not None and not self.broken.done():
            self.broken.set_exception(error)
            self.broken.exception()

    async def until_failure(self, work: Awaitable[Any]) -> Any:
        """Do the work, but stop at once if a client or a service has an unexpected error."""
        task = asyncio.ensure_future(work)
        await asyncio.wait([task, self.broken], return_when=asyncio.FIRST_COMPLETED)
        result = task.result() if task.done() else None
        task.cancel()
        self.check_bugs()
        return result

    def unexpected_errors(self) -> list[str]:
        """Return the errors that services have only logged, and those of tasks that are not awaited."""
        return [*self.network.bugs, *self.trace.bugs, *self.broken.get_loop().failures]

    def check_bugs(self) -> None:
        if self.broken.done():
            self.broken.result()
        bugs = [*self.network.bugs, *self.trace.bugs]
        assert not bugs, f"a service had an unexpected error: {bugs[:3]}"

    async def end_clients(self, writer: Writer) -> None:
        """Let each client finish its current operation."""
        self.bank.closed = self.histories.closed = True
        _end_programs(writer)
        await asyncio.wait(writer.clients)
        writer.clients.clear()

    async def check_rows(self, writer: Writer) -> None:
        """Check the rows against the ledger, and run SQLite's integrity check."""
        task = writer.process.spawn(lambda: self._read_ledger(writer.instance, integrity=True))
        self.ledger.verify(await task, self.ledger.owed())

    async def _read_ledger(self, instance: Instance, *, integrity: bool = False) -> set[int]:
        for database in (bank.DATABASE, histories.DATABASE) if integrity else ():
            async with instance.session(database) as session:
                assert await session.run("PRAGMA integrity_check") == [("ok",)]
        async with instance.session(bank.DATABASE) as session:
            await session.run("BEGIN")
            return await self.bank.read_ledger(session)

    def _check_durable(self, instance: Instance, lsn: Lsn | None = None) -> None:
        """After a commit was acknowledged, check that every LSN up to this one, or the VDL, is on four disks."""
        volume = instance.volume
        assert volume is not None
        self._check_older_leases(volume)
        lsn = lsn or volume.vdl
        checked = self._checked.get(volume.epoch, Lsn(volume._opened.recovered.next_lsn - 1))
        missing = self.watch.missing(checked, lsn, self._voters())
        assert not missing, f"acknowledged lsn {lsn}, but (lsn, disks): {missing[:5]}"
        self.checked_lsns += max(0, lsn - checked)
        self._checked[volume.epoch] = max(checked, lsn)

    def _voters(self) -> dict[GroupId, list[str]]:
        return {group.id: _by_slot(group) for group in self.control.groups() or self.control.stored_groups}

    def _check_older_leases(self, volume: Volume) -> None:
        """An older writer whose lease is still valid could answer a read without the acknowledged commit."""
        for writer in self.writers:
            if (older := writer.instance.volume) and older.epoch < volume.epoch:
                left_s = older.lease.expiry_s - writer.clock.monotonic()
                assert left_s <= 0, (
                    f"epoch {volume.epoch} commits, but {writer.name}'s lease has {left_s} s left"
                )

    async def stop_cleanly(self, writer: Writer) -> None:
        if writer.programs is not None:
            await self.end_cleanly(writer)
            await self.stop_writer(writer)

    async def end_cleanly(self, writer: Writer) -> None:
        """Stop the instance cleanly, which also makes unsynced data durable."""
        assert writer.programs is not None and writer.append_only is not None
        _end_programs(writer)
        await asyncio.wait(writer.running)
        writer.instance.stop()
        await asyncio.wait([writer.task])
        if writer in self.writers and writer.instance.state == "stopped":
            self.stopped_cleanly += 1
            writer.programs.all_synced()
            writer.logs.model.all_synced()
            writer.append_only.synced(len(writer.append_only.written))

    async def check_files(self, writer: Writer) -> None:
        """Check the files that the next writer would find, using the volume of a stopped writer."""

        async def check() -> None:
            assert writer.instance.volume is not None
            engine = self.logs.engine
            opened = volume_files(writer.instance.volume, writer.clock, engine.file_names)
            files = OpenFiles(opened, self.rng, 1 << 30)
            self.logs.for_next_writer(await log_programs.read_back(files, engine))
            self.programs.verify(await programs.read_back(files))
            self.append_only.for_next_writer(await append_only_file.read_back(files))

        await writer.process.spawn(check)

    async def stop_writer(self, writer: Writer) -> None:
        if writer not in self.writers:
            return  # a concurrent fault is already killing it
        self.writers.remove(writer)
        self.trace.note("kill", writer=writer.name)
        self.network.kill(writer.name)
        await writer.process.kill()
        await self.close_volume(writer.instance.volume)
        self.engines += max(0, writer.instance.engines - 1)
        self.splits += writer.instance.files.splits if writer.instance.files is not None else 0
        if writer.instance.volume is not None:
            self.counts["hedges"] += writer.instance.volume._nodes.quorum.hedges
            self.counts["fingerprinted_pages"] += writer.instance.volume._redo.fingerprinted_pages
        writer.instance.close()

    async def close_volume(self, volume: Volume | None) -> None:
        """Let two of three killed writers close their volume in their last moment, whatever is still in flight."""
        if volume is not None and self._closes_volumes and volume.epoch % 3:
            self.closed[volume._opened.layout.name] = await volume.close()


def _by_slot(group: Group) -> list[str]:
    """Return the voter of each slot that has one."""
    return [voter.node for slot in range(6) if (voter := group.voter_of(slot))]


def _end_programs(writer: Writer) -> None:
    if writer.programs is not None and writer.append_only is not None:
        writer.programs.closed = writer.append_only.closed = True
        writer.logs.close()


async def _examine_files(volume: Volume, usable: Sequence[Run]) -> list[str]:
    """Run the file system's own consistency check on the volume."""
    pages = _PagesRead(volume.size_pages)
    while True:
        try:
            return check(pages, usable)
        except PagesMissing as missing:
            pages.found.update(zip(missing.pages, await volume.read(missing.pages), strict=True))


class _PagesRead:
    """A page source that has only the pages read so far."""

    def __init__(self, size: int) -> None:
        self.found: dict[PageNumber, bytes] = {}
        self._size = size

    def get(self, page: PageNumber) -> bytes | None:
        return self.found.get(page) if page <= self._size else ZERO_PAGE

    def put_temporary(self, page: PageNumber, data: bytes) -> None:
        raise AssertionError("a consistency check must not write")
