"""Every point in time can be restored, whatever happens to the cluster, the uploader or the store."""

import asyncio
import itertools
import math
from dataclasses import replace

import pytest

from backup.chunk_builder import ChunkBuilder
from backup.chunks import decode_chunk, encode_chunk
from backup.contents import LogPosition
from backup.verification import BackupVerifier
from control_plane.backup.pruning import Pruner
from control_plane.backup.uploader import Uploader
from control_plane.state import rules
from control_plane.state.clock_history import ClockHistory
from control_plane.state.event_log import warnings_in
from control_plane.state.volumes.backups import BackupSchedule, volumes_to_back_up
from control_plane.state.volumes.fork_points import ANY_LSN, Bound
from operations.times import parse_time_us
from tests.simulation.sim_clock import SimClock
from tests.unit.backup.backed_up_deployment import GROUP_PAGES, PLACE, BackedUpDeployment, backed_up
from tests.unit.volume_client.volume_world import page, soon
from volume.errors import ArchiveDamaged, CorruptRecord, InvalidRequest, NotRestorable
from volume.frame import encode_frame
from volume.limits import MIB
from volume.redo_record import RedoRecord, encode_record
from volume.timeline import EMPTY_TIMELINE


@backed_up
async def test_new_groups_are_followed_and_an_idle_cluster_sends_few_requests(it: BackedUpDeployment) -> None:
    await it.enable()
    await it.write(8)
    await it.write(20, groups=3)
    assert (await it.status()).behind_s < 5
    await it.check()
    assert len(it.store.names("bases")) > 1
    await asyncio.sleep(300)
    before = it.store.requests
    await asyncio.sleep(240)
    assert it.store.requests - before <= 25  # three for each record, and no more than two records a minute
    with pytest.raises(NotRestorable, match="the next restorable time"):
        await it.restored(1, [])


@backed_up
async def test_a_time_after_the_last_upload_is_refused_with_the_last_time_that_works(it):
    await it.enable()
    await it.write(3)
    await asyncio.sleep(400)
    uploaded, idle_us = it.pages, int(1e6 * (SimClock().now() - 60))
    await it.kill_uploaders()
    await it.write(1)
    assert await it.restored(idle_us, sorted(uploaded)) == uploaded
    with pytest.raises(NotRestorable, match="complete only up to") as refusal:
        await it.restored(max(it.ledger), [])
    named_us = parse_time_us(str(refusal.value).split("'")[1])
    assert named_us >= idle_us and await it.restored(named_us, sorted(uploaded)) == uploaded


@backed_up
async def test_a_conflict_that_stores_nothing_leaves_no_hole(it: BackedUpDeployment) -> None:
    it.store.conflicts = {"layers", "bases", "log"}
    await it.enable()
    it.store.conflicts.add("index")
    await it.write(20)
    await it.check()
    assert not it.store.conflicts
    assert not (await BackupVerifier(it.archive).run(await it.archive.index())).problems


@backed_up
async def test_old_base_backups_stay_while_the_newest_one_lacks_a_layer(it: BackedUpDeployment) -> None:
    await it.enable()
    await it.write(16, flush=True)
    await it.until_caught_up()
    await asyncio.sleep(30)
    await it.kill_uploaders()
    bases = (await it.archive.index()).bases
    part = (await it.archive.base(bases[-1])).layers[0][0].parts[0]
    lost = it.store.stored.pop(part)
    it.start_uploader()
    await it.backups.enable("main", PLACE, keep_s=1)
    await asyncio.sleep(30)
    assert f"{part} is missing" in (await it.status()).held_by
    assert (await it.archive.index()).bases == bases
    it.store.stored[part] = lost
    await asyncio.sleep(400)
    assert (await it.archive.index()).bases == bases[-1:] != bases


@pytest.mark.parametrize("after_reads", [1, 6, 14])
@pytest.mark.parametrize("keep_s", [1, 86_400])
def test_pruning_continues_during_a_verification(after_reads: int, keep_s: int, monkeypatch) -> None:
    monkeypatch.setattr("backup.merging._CHUNKS_MIN", 2)

    @backed_up
    async def scene(it: BackedUpDeployment) -> None:
        await it.enable()
        await it.write(40, flush=True)
        await it.until_caught_up()
        backup = it.backups.uploaders["main"].backup
        await it.kill_uploaders()
        before, reads = set(it.store.names("log")), itertools.count(1)

        async def prune_meanwhile(_: int) -> None:
            if next(reads) == after_reads:
                monkeypatch.setattr(SimClock, "all_set_by", 2 * 3600)
                context = replace(it.backups.context, clock_history=lambda: ClockHistory(SimClock().now()))
                await Pruner(Uploader(replace(backup, keep_s=keep_s), it.archive, context), context).prune()

        verifier = BackupVerifier(it.archive, prune_meanwhile)
        assert not (await verifier.run(await it.archive.index())).problems
        assert before - it.store.stored.keys() and verifier.ends == {1: it.volume.vdl}

    scene()


@backed_up
async def test_the_last_commit_of_a_lost_writer_is_backed_up(it: BackedUpDeployment) -> None:
    await it.enable()
    await it.write(3)
    await it.volume.durable(it.volume.commit({1: page("last")}))
    it.world.cut("w1", *"abcdef")  # before it tells the segments that the commit is durable
    it.pages = it.pages | {1: page("last")}
    await it.check()


@backed_up
async def test_log_that_a_new_writer_annuls_is_never_backed_up(it: BackedUpDeployment) -> None:
    await it.enable()
    await it.write(3)
    it.world.cut("w1", *"bcdef")
    it.world.cut("a", *"bcdef", "w2")
    lost = it.volume.commit({1: page("lost")})
    await asyncio.sleep(9)
    old, it.volume = it.volume, await it.world.open("w2")
    assert it.volume.vdl < lost
    await it.write(6)
    it.world.network.heal()
    await old.close()
    await it.check()
    assert not (await it.status()).gaps


@pytest.mark.long
@backed_up
async def test_two_uploaders_that_are_killed_and_a_failing_store_leave_one_chain(
    it: BackedUpDeployment,
) -> None:
    await it.enable()
    it.store.fails = 0.05
    for _ in range(4):
        it.start_uploader()
        await it.write(9, groups=2)
        await asyncio.sleep(4.03 - asyncio.get_running_loop().time() % 4)  # within a round
        await it.kill_uploaders()
        it.start_uploader()
    it.store.fails = 0
    await it.check()


@pytest.mark.long
@backed_up
async def test_base_backups_continue_when_their_node_is_replaced(it: BackedUpDeployment) -> None:
    await it.enable()
    slot = next(each.slot for each in (await it.world.group()).members if each.node == "f")
    await it.world.begin(slot, "g")
    await it.world.tell()
    await it.write(8)
    await it.world.end(slot)
    await it.world.tell()
    await it.world.nodes.pop("f").stop()
    it.world.network.kill("f")
    await it.write(25)
    await it.check()
    first, *_, last = [await it.archive.base(each) for each in (await it.archive.index()).bases]
    assert (first.nodes, last.nodes) == (("f",), ("g",))


async def _backtrack(it: BackedUpDeployment, time_us: int) -> None:
    await it.world.forks.fork("main", "main+", Bound(ANY_LSN, time_us))
    until_s = math.ceil(SimClock().now())
    await it.world.metadata.change(rules.replace_volume, "main", "main+", f"main~{until_s}", until_s)
    await it.volume.close()
    await asyncio.sleep(1.1)
    it.ledger[int(1e6 * SimClock().now())] = it.pages = it.ledger[time_us]
    it.volume = await it.world.open(f"w{until_s}")


@backed_up
async def test_backtracks_leave_no_gap_even_while_the_store_is_unreachable(it: BackedUpDeployment) -> None:
    await it.enable()
    await it.write(8, groups=2)
    times = list(it.ledger)
    it.store.fails = 1
    for time_us in (times[2], times[6]):
        await _backtrack(it, time_us)
        await it.write(4, groups=2)
    assert (await it.status()).held_by == "the store fails"
    it.store.fails = 0
    await asyncio.sleep(12)
    await it.check()
    assert not (await it.status()).gaps and not (await it.status()).held_by
    assert len(volumes_to_back_up(await it.world.metadata.state(), "main")) == 1


async def _write_and_let_nodes_collect(it: BackedUpDeployment) -> None:
    await it.world.metadata.change(rules.set_window, "main", 0)
    await it.write(9, flush=True)
    await it.supervise(100)


@backed_up
async def test_nodes_keep_log_until_it_is_backed_up(it: BackedUpDeployment) -> None:
    await it.enable()
    it.store.fails, archived = 1, it.volume.vdl
    await _write_and_let_nodes_collect(it)
    it.store.fails = 0
    await it.check()
    await it.supervise(30)
    assert it.world.nodes["a"].host.segment(1, 0).layers.log_start > archived


@pytest.mark.long
@backed_up
async def test_missing_log_leaves_a_gap_that_is_reported(it: BackedUpDeployment) -> None:
    await it.enable()
    await it.write(2)
    await it.backups.disable("main")
    before = dict(it.ledger)
    await _write_and_let_nodes_collect(it)
    await it.enable()
    assert (await it.status()).gaps == 1
    assert ["has a gap" in each.message for each in warnings_in(it.world.metadata.known)] == [True]
    with pytest.raises(NotRestorable, match="gap"):
        await it.restored(list(it.ledger)[4], [])
    it.ledger = dict(list(before.items())[:1])
    await it.write(2)
    await it.check()


@backed_up
async def test_the_first_copy_keeps_its_rate_and_continues_after_a_kill(it: BackedUpDeployment) -> None:
    with pytest.MonkeyPatch.context() as patch:
        for module in ("backup.contents", "backup.store", "control_plane.backup.base_backup"):
            patch.setattr(f"{module}.PART_BYTES", 1000)
        await it.backups.enable("main", PLACE, bytes_per_s=500)
        await it.write(6)
        status = await it.status()
        assert not status.restorable and status.copy_bytes_done and it.store.names("log")
        with pytest.raises(NotRestorable, match="not restorable yet"):
            await it.restored(None, [])
        await it.kill_uploaders()
        it.store.stored[it.store.names("layers")[0]] = bytes(1000)  # as read from a corrupt disk
        it.start_uploader()
        await it.check()


@backed_up
async def test_foreign_and_corrupt_locations_are_refused_and_left_unchanged(it: BackedUpDeployment) -> None:
    await it.archive.claim("another", "main")
    ((name, index),) = it.store.stored.items()
    for stored, words in (
        ({name: index}, "another cluster"),
        ({name: index[:-3]}, "corrupt"),
        ({"holiday.jpg": b"x"}, "not empty"),
    ):
        it.store.stored = dict(stored)
        with pytest.raises((InvalidRequest, ArchiveDamaged), match=words):
            await it.enable()
        assert it.store.stored == stored and await it.status() is None


@backed_up
async def test_a_missing_chunk_and_the_log_of_a_copied_cluster_hold_the_backup_up(
    it: BackedUpDeployment,
) -> None:
    await it.enable()
    await it.write(3)
    await it.until_caught_up()
    await it.kill_uploaders()
    await it.write(3)
    span, sound = (await it.archive.index()).spans[-1], it.store.stored
    end = decode_chunk(last := it.store.names("log")[-1], sound[last]).head.end
    foreign = replace(end, lsn=it.volume.vdl, time_us=end.time_us + 1)
    for after, words in ((end.lsn, "does not have"), (end.lsn + 1, "is missing")):
        stored = sound | {span.chunk_name(after): encode_chunk(after, foreign, foreign.lsn, [])}
        it.store.stored = dict(stored)
        it.start_uploader()
        await soon(lambda: any("log" in each.errors for each in it.backups.uploaders.values()))
        assert words in (await it.status()).held_by and it.store.stored == stored
        await it.kill_uploaders()


@backed_up
async def test_a_backup_that_vanishes_is_not_called_restorable_and_continues_when_it_is_back(
    it: BackedUpDeployment,
) -> None:
    await it.enable()
    unmounted, it.store.stored = it.store.stored, {}
    await it.write(8)
    status = await it.status()
    assert not status.restorable and "no backup" in status.held_by
    it.store.stored = unmounted
    await it.check()


def test_a_chunk_without_one_groups_log_is_refused() -> None:
    def frame(group: int, lsn: int, before: int) -> bytes:
        record = encode_record(RedoRecord(lsn, before, 0, 1 + group * GROUP_PAGES, 0, 0, b"x"))
        return encode_frame(1, group, 1, [record], 0)

    draft = ChunkBuilder(LogPosition(0, 0, EMPTY_TIMELINE, ()), EMPTY_TIMELINE)
    assert not draft.add(0, frame(0, 3, 1))
    assert draft.add(0, frame(0, 1, 0) + frame(0, 3, 1))
    with pytest.raises(CorruptRecord, match="2 of the 3"):
        draft.seal(3, 1)
    assert draft.add(1, frame(1, 2, 0)) and draft.seal(3, 2)


def test_a_base_backup_starts_right_after_a_bulk_load() -> None:
    assert BackupSchedule().wants_base(20 * MIB, 2, last_round_bytes=1000, since_s=4)
    assert not BackupSchedule().wants_base(200 * MIB, 20, last_round_bytes=50 * MIB, since_s=4)
    assert not BackupSchedule().wants_base(MIB, 2, last_round_bytes=0, since_s=4000)
    assert not BackupSchedule().wants_base(20 * MIB, 100, last_round_bytes=200_000, since_s=400)


@backed_up
async def test_a_failed_last_upload_leaves_a_warning(it: BackedUpDeployment) -> None:
    await it.enable()
    assert not await it.backups.write_last_log()
    it.store.fails = 1
    await it.write(2)
    (warning,) = await it.backups.write_last_log()
    assert "may lack the last commits" in warning
    assert [each.message for each in warnings_in(it.backups.context.metadata.known)] == [warning]
