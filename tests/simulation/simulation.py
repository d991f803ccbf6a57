"""One run of the main simulation: a cluster goes through a seed's faults, and is then checked.

Goal: no acknowledged data is lost, no refused data appears, and no transaction, block or rename is seen in
part. After the faults the cluster serves again, and its six copies are identical.

Method: the real storage nodes, control plane, volume client and file system run in virtual time
(virtual_loop.py). Instead of PostgreSQL, SQLite (sqlite_engine.py) and small programs (programs.py,
append_only_file.py, log_programs.py) use the files. The C loops get their system calls from sim_io.py. Every
disk, message and clock is simulated, and all randomness comes from one Random, so a seed replays a run
exactly.
"""

import asyncio
import os
import time
import traceback
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from tests.simulation.command_line import fault_options
from tests.simulation.faults import Fault, FaultInjector
from tests.simulation.final_checks import check_corrupt_layers, check_final_state
from tests.simulation.high_pages import has_high_pages
from tests.simulation.nodes import replaced, small_limits
from tests.simulation.sqlite_files import seed_sqlite
from tests.simulation.trace import Trace, stop_capturing
from tests.simulation.virtual_loop import run
from tests.simulation.world import World, changes_copies, has_many_groups, has_one_copy
from volume_client.writing import send_queue

_REAL_QUEUE: Final = {send_queue: {"_QUEUE_BYTES_MAX": send_queue._QUEUE_BYTES_MAX}}
"""The small send queue ends with the faults. It can hold less log than arrives in one round of gossip, and a node that
has fallen behind would then never catch up."""

SECONDS: Final = 8.0
"""The default duration of the faults, in virtual time.

With it, `make sim SEED=n` replays what the suite ran.
"""

QUIET_S: Final = 120.0
"""The time within which the cluster must serve again after the last fault is repaired."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The statistics of one run."""

    seed: int
    digest: str
    """A hash of all events in order. Runs with equal digests are identical."""
    seconds: float
    faults: int
    acknowledged_during_faults: int
    acknowledged: int
    in_doubt: int
    reads: int
    statements_cancelled: int
    openings: int
    writers_died_halfway: int
    gaps_left: int
    stopped_cleanly: int
    engines: int
    splits: int
    checked_lsns: int
    groups: int
    pages_compared: int
    messages: int
    bits_flipped: int
    corruption_reports: int
    """How often a service reported corruption."""
    disks_lied: int
    disks_unreadable: int
    lost_log: int
    """How often a writer saw a node restart without log that it had acknowledged."""
    disks_lost: int
    faults_during_copies: int
    replaced: int
    """The number of segments that were replaced."""
    cancelled: int
    """The replacements that were cancelled because the suspect segment came back."""
    fast_appends: int
    """Syncs on the storage nodes' fast path."""
    fast_commits: int
    fast_table_writes: int
    fast_cached_pages: int
    fast_remote_reads: int
    mapped_pages: int
    preallocations: int
    hedges: int
    bulk_files: int
    groups_written: int
    thread_reads: int
    workers_overtaken: int
    compressed_commits: int
    dense_replies: int
    copy_changes: int
    fingerprinted_pages: int
    logs_damaged: int
    losses_accepted: int

    def check_something_happened(self) -> None:
        """Fail a run that has tested nothing."""
        assert self.faults, "no fault was tried"
        assert self.acknowledged, "nothing was acknowledged"
        assert self.checked_lsns and self.pages_compared, "nothing was compared"
        if not (self.disks_lied or self.bits_flipped or self.logs_damaged):
            assert not self.lost_log, "a healthy disk was reported to have lost log"


def simulate(
    seed: int, *, echo: bool = False, seconds: float = SECONDS, faults: Sequence[Fault] = ()
) -> Outcome:
    """Run one seed. Raises AssertionError, with the seed in its message."""
    trace = Trace(echo=echo)
    trace.capture_events()
    seed_sqlite(seed)
    try:
        with small_limits(seed):
            return run(_run_seed(seed, trace, seconds, faults))
    except Exception as error:
        repeat = f"make sim SEED={seed}"
        if seconds != SECONDS or faults:
            repeat = f"python -m tests.simulation --seed {seed} --seconds {seconds:g}"
            repeat += fault_options(faults)
        raise AssertionError(f"seed {seed}: {type(error).__name__}: {error}; {repeat}") from error
    finally:
        stop_capturing()


def simulate_changes_of_copies(number: int) -> Outcome:
    """Run one of the seeds that change the number of copies."""
    seed = 5_000_004 + 9 * number
    assert changes_copies(seed)
    return simulate(seed)


def result_line(seed: int, seconds: float, faults: Sequence[Fault], echo: bool = False) -> str:
    """Run a seed, and return its result as one line."""
    started = time.perf_counter()
    try:
        outcome = simulate(seed, echo=echo, seconds=seconds, faults=faults)
    except AssertionError as error:
        if os.environ.get("TRACEBACK"):
            traceback.print_exc()
        return f"FAILED {error}"
    return f"{outcome} in {time.perf_counter() - started:.2f} s"


async def _run_seed(seed: int, trace: Trace, seconds: float, faults: Sequence[Fault]) -> Outcome:
    world = World(
        seed,
        trace,
        has_high_pages=has_high_pages(seed),
        has_many_groups=has_many_groups(seed),
        has_one_copy=has_one_copy(seed),
    )
    injector = FaultInjector(world, faults)
    await world.start()
    writer = await world.start_writer()
    await world.until_failure(writer.opened.wait())
    await world.until_failure(injector.run(seconds))
    during_faults = len(world.ledger.acknowledged)
    await injector.repair_all()
    try:
        async with asyncio.timeout(QUIET_S):
            with replaced(_REAL_QUEUE):
                volume = await world.until_failure(check_final_state(world))
    except TimeoutError:
        raise AssertionError(
            f"not quiescent {QUIET_S:.0f} s after the last fault\n  {world.describe()}"
        ) from None
    world.check_bugs()
    for writer in list(world.writers):
        await world.stop_writer(writer)
    outcome = Outcome(
        seed,
        trace.digest,
        asyncio.get_running_loop().time(),
        injector.count,
        during_faults,
        len(world.ledger.acknowledged),
        len(world.ledger.in_doubt),
        world.bank.reads,
        world.bank.cancelled,
        world.openings,
        world.writers_died_halfway,
        world.gaps_left,
        world.stopped_cleanly,
        world.engines,
        world.splits,
        world.checked_lsns,
        len(world.control.groups()),
        world.pages_compared,
        world.network.messages,
        world.bits_flipped,
        trace.logged["error:hot_log.damaged"] + trace.logged["error:segment.failed"],
        world.disks_lied,
        world.disks_unreadable,
        trace.logged["error:node.lost_log"],
        world.disks_lost,
        world.faults_during_copies,
        sum(trace.logged[f"info:{reason}.done"] for reason in ("repair", "move")),
        trace.logged["info:repair.cancelled"],
        *(
            world.counts[kind]
            for kind in ("fast_appends", "fast_commits", "fast_table_writes", "fast_cached_pages")
        ),
        *(world.counts[kind] for kind in ("fast_remote_reads", "mapped_pages", "preallocations", "hedges")),
        len(world.watch.bulk_files),
        sum(map(bool, volume.read_point().group_ends.values())),
        world.counts["thread_reads"],
        world.counts["workers_overtaken"],
        world.counts["compressed_commits"],
        world.counts["dense_replies"],
        world.counts["copy_changes"],
        world.counts["fingerprinted_pages"],
        world.counts["logs_damaged"],
        world.counts["losses_accepted"],
    )
    outcome.check_something_happened()
    await check_corrupt_layers(world, volume)
    await world.control.stop()
    world.control.close()
    trace.note("end", outcome=outcome, created=asyncio.get_running_loop().created)  # type: ignore[attr-defined]
    return outcome
