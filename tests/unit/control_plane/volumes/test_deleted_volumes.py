"""The metadata stays bounded however many volumes are created and deleted, and no id is used twice."""

import random
from dataclasses import replace
from pathlib import Path

import pytest

from cluster.volume_names import restoring
from control_plane.backup.restore_rpc import restore_status
from control_plane.machines.join_rules import leave
from control_plane.machines.loopback import endpoints_at
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.state import rules
from control_plane.state.api_records import put_api_records
from control_plane.state.clusters.software import known_version, record_release
from control_plane.state.event_log import EVENTS_KEPT, with_events
from control_plane.state.models.core import (
    ApiRecord,
    Group,
    Instance,
    Node,
    Origin,
    RestoreSpec,
    RestoreState,
    SlotHolder,
)
from control_plane.state.models.machines import Machine
from control_plane.state.models.node_reports import NodeReport, SegmentReport
from control_plane.state.state import State
from control_plane.volumes import restore_rules
from control_plane.volumes.deletion_rules import (
    FAILED_RESTORES_KEPT,
    REMOVED_AT_ONCE_MAX,
    orphan_segments,
    prune_records,
)
from volume.errors import InvalidRequest
from volume.ids import SegmentId
from volume.segment_state import SegmentState
from volume.timeline import EMPTY_TIMELINE

NODES = tuple(Node(f"s{slot}", f"az{slot // 2 + 1}", f"s{slot}:1") for slot in range(6))
GROUP = Group(0, 1, tuple(SlotHolder(slot, node.id, created=True) for slot, node in enumerate(NODES)))
MAIN = rules.create_volume(State(nodes=NODES), "main", 1)


def forked(state, source, name):
    volume = state.volume(source)
    return rules.create_fork(state, name, volume, Origin(volume.id, 7, 1, EMPTY_TIMELINE), [GROUP])


def restored(state, name):
    state = rules.create_volume(state, restoring(name), 1)
    record = state.record(restoring(name))
    volume = replace(
        record.volume, restored=RestoreState(RestoreSpec(name, "/backup"), f"{record.volume.id}", 1, 1)
    )
    return replace(state, records={**state.records, volume.id: replace(record, volume=volume)})


def completed(state):
    """Complete the restore, as the control plane does once no volume reads from the backup."""
    for id in restore_rules.unfinished(state):
        state = restore_rules.update_restore(state, id, complete=True)
    return state


def backtracked(state, name):
    """The retention window expires at once, so the previous volume is deleted."""
    state = rules.replace_volume(forked(state, name, "fork+"), name, "fork+", "past~", 1.0)
    return rules.delete_volume(state, "past~")


@pytest.mark.parametrize("cycles", [30, pytest.param(20_000, marks=pytest.mark.long)])
async def test_create_and_delete_cycles_leave_the_metadata_as_small_as_it_began(cycles):
    store = SqliteStore(Path(":memory:"))
    metadata = Metadata(store, lambda old, new: with_events(old, new, 1.0))

    def create(state, name):
        instance = Instance(f"{name}-db1", "az1", "127.0.1.11:1", cluster=name)
        endpoints = endpoints_at("127.0.1.1:5440", name)
        state = rules.begin_cluster(forked(state, "main", name + "+"), name + "+", name, instance, endpoints)
        return put_api_records(state, [ApiRecord(name, "{}", cluster=name)])

    def delete(state, name):
        return prune_records(rules.delete_volume(rules.remove_instance(state, f"{name}-db1"), name))

    async def cycle(number):
        name = f"test-{number}"
        state = await metadata.change(lambda state: create(state, name))
        assert state.volume(name).id == number + 2
        await metadata.change(lambda state: delete(state, name))

    async def stored_without_events():
        stored, _ = await store.read()
        rest = {key: value for key, value in stored.items() if not key.startswith("event/")}
        assert len(stored) - len(rest) <= EVENTS_KEPT
        return len(rest), sum(len(value.translate(None, b"0123456789")) for value in rest.values())

    await metadata.change(lambda _: MAIN)
    await cycle(0)
    began = await stored_without_events()
    for number in range(1, cycles):
        await cycle(number)
    assert await stored_without_events() == began
    assert (await Metadata(store).change(rules.create_volume, "next", 1)).volume("next").id == cycles + 2
    await store.close()


@pytest.mark.parametrize("seed", range(4))
def test_pruning_changes_no_answer_about_live_volumes(seed):
    rng, whole, pruned = random.Random(seed), MAIN, MAIN
    for number in range(120):
        name, new = rng.choice(list(whole.named())), f"v{number}"
        steps = [
            lambda it, name=name, new=new: forked(it, name, new),
            lambda it, name=name, new=new: rules.delete_volume(forked(it, name, new), name),
            lambda it, name=name: backtracked(it, name),
            lambda it, new=new: restore_rules.assign_name(restored(it, new), new),
            completed,
            *[lambda it, name=name: rules.delete_volume(it, name)] * (len(whole.named()) // 2),
        ]
        step = rng.choice(steps)
        whole, pruned = step(whole), prune_records(step(pruned))
        assert prune_records(pruned) is pruned
        assert pruned.volumes() == whole.volumes()
        assert restore_rules.unfinished(pruned) == restore_rules.unfinished(whole)
        for volume in whole.volumes():
            assert pruned.source_of(volume.name) == whole.source_of(volume.name)
            assert pruned.database(volume.name) == whole.database(volume.name)
            assert restore_rules.restore_of(pruned, volume) == restore_rules.restore_of(whole, volume)
        assert len(pruned.records) <= 6 * len(pruned.volumes()) + len(restore_rules.unfinished(pruned)) + 1


def test_a_chain_of_backtracks_keeps_a_fixed_number_of_records():
    state = forked(completed(restore_rules.assign_name(restored(MAIN, "old"), "old")), "old", "dev")
    state = rules.delete_volume(state, "old")
    for _ in range(50):
        state = prune_records(backtracked(state, "dev"))
    assert len(state.records) == 5
    assert restore_rules.restore_of(state, state.volume("dev")).request.name == "old"


def test_status_keeps_the_reasons_of_the_last_failed_restores():
    state = MAIN
    for number in range(FAILED_RESTORES_KEPT + 1):
        state = restore_rules.fail_restore(restored(state, f"r{number}"), f"r{number}", "damaged")
    state = prune_records(completed(state))
    assert restore_status(state, "r0", ()) is None
    assert restore_status(state, "r1", ()).problem == "damaged"
    state = rules.delete_volume(restore_rules.assign_name(restored(state, "r1"), "r1"), "r1")
    state = prune_records(completed(forked(state, "main", "later")))
    assert restore_status(state, "r1", ()) is None


def test_records_of_older_releases_are_removed_in_batches():
    record = rules.delete_volume(forked(MAIN, "main", "old"), "old").records[2]
    ids = range(2, REMOVED_AT_ONCE_MAX + 10)
    old = {id: replace(record, volume=replace(record.volume, id=id)) for id in ids}
    state = prune_records(replace(MAIN, records={**MAIN.records, **old}))
    assert len(state.records) == 9
    assert list(prune_records(state).records) == [1, ids[-1]]


def test_work_that_outlasts_its_volume_changes_nothing():
    state = restored(forked(MAIN, "main", "source"), "new")
    source, id = state.volume("source"), state.volume(restoring("new")).id
    state = rules.delete_volume(rules.delete_volume(state, "source"), restoring("new"))
    state = prune_records(completed(forked(state, "main", "later")))
    assert (
        restore_rules.record_created_segments(state, id, ())
        is restore_rules.update_restore(state, id, problem="late")
        is state
    )
    with pytest.raises(InvalidRequest, match="deleted"):
        rules.create_fork(state, "copy", source, Origin(source.id, 7, 1, EMPTY_TIMELINE), [GROUP])


def test_segments_of_live_and_unknown_volumes_are_not_dropped():
    state = prune_records(forked(rules.delete_volume(forked(MAIN, "main", "gone"), "gone"), "main", "kept"))
    segments = [
        SegmentReport(id, SegmentId(0, 0), 0, 0, 0, 0, 4, SegmentState.OK, 0, 0, 0, 0) for id in range(1, 5)
    ]
    reports = dict.fromkeys(("s0", "s1"), NodeReport.of(tuple(segments), 0))
    assert [(it.node, it.volume, it.drop_epoch) for it in orphan_segments(state, reports, {"s0"})] == [
        ("s0", 2, 5)
    ]


def test_ids_that_a_take_over_may_have_lost_are_not_used_again():
    machines = tuple(Machine(f"m{number}", "az1", f"10.0.0.{number}", 5440) for number in (1, 2))
    state = rules.create_volume(State(nodes=NODES, machines=machines), "main", 1)
    state = prune_records(leave(state, "m2", lost=True))
    assert rules.create_volume(state, "new", 1).volume("new").id > 100_000


def test_a_copy_knows_its_release_after_its_source_is_deleted():
    state = forked(forked(MAIN, "main", "gone"), "gone", "kept")
    state = record_release(state, state.volume("gone").id, "17.10")
    assert known_version(prune_records(rules.delete_volume(state, "gone")), "kept") == "17.10"
