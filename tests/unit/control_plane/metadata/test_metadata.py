"""The rules of the metadata, and how it is stored in SQLite."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from cluster.routing.endpoint import Endpoint
from control_plane.metadata.encoding import decode, encode_changes
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import FORMAT, SqliteStore
from control_plane.state import rules
from control_plane.state.models.core import (
    WINDOW_S,
    Group,
    Instance,
    Node,
    NodeId,
    Origin,
    PlacedVolume,
    Reason,
    SlotHolder,
)
from control_plane.state.volumes.retention import VdlSample
from volume.errors import InvalidRequest, StaleMembership, UnknownFormat, VolumeBusy
from volume.ids import Epoch, GroupId, Lsn
from volume.timeline import Timeline

NODES = [Node(NodeId(f"s{i + 1}"), f"az{i // 2 + 1}", f"127.0.0.1:{5451 + i}") for i in range(6)]
SPARE = [Node(NodeId(f"s{i}"), f"az{i - 6}", f"127.0.0.1:{5450 + i}") for i in (7, 8)]
SIX = tuple(SlotHolder(slot, node.id) for slot, node in enumerate(NODES))
GROUP = GroupId(0)
S6, S7, S8 = NodeId("s6"), NodeId("s7"), NodeId("s8")


@pytest.fixture
async def store(tmp_path: Path) -> AsyncIterator[Metadata]:
    store = Metadata(SqliteStore(tmp_path / "metadata.db"))
    await store.change(rules.put_nodes, NODES, [Instance("w1", "az1", "127.0.0.1:5460")])
    await store.change(rules.create_volume, "main", 1 << 20)
    yield store
    await store.close()


async def test_each_writer_gets_the_next_epoch(store: Metadata) -> None:
    assert (await store.change(rules.grant_epoch, "main", "w1")).volume("main").epoch == 1
    assert (await store.change(rules.grant_epoch, "main", "w2")).volume("main").epoch == 2
    volume = (await store.state()).volume("main")
    assert (volume.epoch, volume.writer) == (2, "w2")


async def test_two_opens_at_once_get_epochs_of_their_own(store: Metadata) -> None:
    both = await asyncio.gather(
        store.change(rules.grant_epoch, "main", "w1"), store.change(rules.grant_epoch, "main", "w2")
    )
    assert sorted(state.volume("main").epoch for state in both) == [1, 2]


async def test_everything_survives_a_restart(tmp_path: Path) -> None:
    store = Metadata(SqliteStore(tmp_path / "metadata.db"))
    await store.change(rules.put_nodes, NODES, [])
    await store.change(rules.create_volume, "main", 1 << 20)
    await store.change(rules.add_group, "main", GroupId(0), SIX)
    await store.change(rules.mark_created, "main", GroupId(0), 3, NodeId("s4"))
    before = (await store.change(rules.grant_epoch, "main", "w1")).volume("main")
    await store.close()

    again = Metadata(SqliteStore(tmp_path / "metadata.db"))
    assert (await again.state()).volume("main") == before
    assert (await again.state()).nodes == tuple(NODES)
    assert [member.created for member in before.groups[0].members] == [
        False,
        False,
        False,
        True,
        False,
        False,
    ]
    assert (await again.change(rules.grant_epoch, "main", "w1")).volume("main").epoch == before.epoch + 1
    await again.close()


async def test_a_group_is_added_once_and_in_order(store: Metadata) -> None:
    first = (await store.change(rules.add_group, "main", GroupId(0), SIX)).volume("main")
    other = tuple(SlotHolder(5 - member.slot, member.node) for member in SIX)
    assert (await store.change(rules.add_group, "main", GroupId(0), other)).volume("main") == first
    with pytest.raises(InvalidRequest):
        await store.change(rules.add_group, "main", GroupId(2), SIX)
    assert len((await store.state()).volume("main").groups) == 1


async def test_a_group_that_cannot_be_stored_whole_is_not_stored_at_all(store: Metadata) -> None:
    with pytest.raises(InvalidRequest):
        await store.change(rules.add_group, "main", GroupId(0), (*SIX[:5], SlotHolder(5, NodeId("s1"))))
    assert (await store.state()).volume("main").groups == ()


async def test_a_node_keeps_its_name_and_may_move(store: Metadata) -> None:
    await store.change(rules.put_nodes, [Node(NodeId("s1"), "az1", "127.0.0.1:9001")], [])
    moved = {node.id: node.address for node in (await store.state()).nodes}
    assert len(moved) == 6
    assert moved[NodeId("s1")] == "127.0.0.1:9001"


async def test_an_unknown_volume_is_not_found(store: Metadata) -> None:
    with pytest.raises(InvalidRequest):
        (await store.state()).volume("other")


async def test_a_second_control_plane_is_kept_out(
    store: Metadata, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("control_plane.metadata.sqlite_store.LOCK_TIMEOUT_S", 0.0)
    with pytest.raises((VolumeBusy, sqlite3.OperationalError), match="locked"):
        Metadata(SqliteStore(tmp_path / "metadata.db"))


async def test_a_full_disk_is_reported_and_changes_nothing(store: Metadata) -> None:
    store._store._db.execute("PRAGMA max_page_count = 1")  # no more pages than it has, as on a full disk
    more = [Node(NodeId(f"s{number}"), "az1", "h:1" * 99) for number in range(7, 99)]
    with pytest.raises(VolumeBusy, match="write the metadata: database or disk is full"):
        await store.change(rules.put_nodes, more, [])
    assert (await store.state()).nodes == tuple(NODES)
    store._store._db.execute("PRAGMA max_page_count = 4294967294")
    await store.change(rules.put_nodes, more, [])
    assert len((await store.state()).nodes) == 98


# Membership changes


@pytest.fixture
async def placed(store: Metadata) -> Metadata:
    """A store with a group in epoch 1 whose segments all exist, and two spare nodes."""
    await store.change(rules.put_nodes, SPARE, [])
    await store.change(rules.add_group, "main", GROUP, SIX)
    for member in SIX:
        await store.change(rules.mark_created, "main", GROUP, member.slot, member.node)
    return store


async def members(store: Metadata) -> str:
    """Use the notation of the quorum_set tests.

    `*` after the epoch marks an accepted loss, and `?` a segment not yet created.
    """
    group = (await store.state()).volume("main").groups[0]
    words = []
    for slot in range(6):
        vote = [named(each) for each in group.voters if each.slot == slot]
        fills = [named(each) for each in group.replacements if each.slot == slot]
        words.append("+".join(["".join(vote), *fills]))
    return f"{group.membership_epoch}{'*' * group.loss_accepted}: {' '.join(words)}"


def named(member: SlotHolder) -> str:
    return member.node + "?" * (not member.created) + (">" if member.reason is Reason.MOVE else "")


async def begin(store: Metadata, node: NodeId, epoch: int, reason: Reason = Reason.REPAIR) -> Group:
    volume = (await store.change(rules.begin_change, "main", GROUP, Epoch(epoch), 5, node, reason)).volume(
        "main"
    )
    return volume.groups[0]


async def end(store: Metadata, epoch: int, *, keep_new: bool) -> Group:
    return (
        (await store.change(rules.end_change, "main", GROUP, Epoch(epoch), 5, keep_new=keep_new))
        .volume("main")
        .groups[0]
    )


async def test_a_replacement_is_started_created_and_gets_its_vote(placed: Metadata) -> None:
    begun = await begin(placed, S7, 1)
    assert begun == (await placed.state()).volume("main").groups[0]
    assert await members(placed) == "2: s1 s2 s3 s4 s5 s6+s7?"
    await placed.change(rules.mark_created, "main", GROUP, 5, S7)
    assert await members(placed) == "2: s1 s2 s3 s4 s5 s6+s7"
    ended = await end(placed, 2, keep_new=True)
    assert ended == (await placed.state()).volume("main").groups[0]
    assert await members(placed) == "3: s1 s2 s3 s4 s5 s7"


async def test_a_replacement_is_cancelled(placed: Metadata) -> None:
    await begin(placed, S7, 1, Reason.MOVE)
    assert await members(placed) == "2: s1 s2 s3 s4 s5 s6+s7?>"
    await end(placed, 2, keep_new=False)
    assert await members(placed) == "3: s1 s2 s3 s4 s5 s6"


async def test_a_replacement_takes_the_place_of_another_one(placed: Metadata) -> None:
    await begin(placed, S7, 1)
    await begin(placed, S8, 2)
    assert await members(placed) == "3: s1 s2 s3 s4 s5 s6+s8?"


async def test_a_lost_segment_has_no_vote_while_it_is_refilled_on_its_node(
    placed: Metadata,
) -> None:
    await begin(placed, S6, 1)
    assert await members(placed) == "2: s1 s2 s3 s4 s5 +s6?"
    await begin(placed, S7, 2)
    assert await members(placed) == "3: s1 s2 s3 s4 s5 +s7?"
    await end(placed, 3, keep_new=True)
    assert await members(placed) == "4: s1 s2 s3 s4 s5 s7?"


async def test_two_slots_change_independently(placed: Metadata) -> None:
    await begin(placed, S7, 1)
    await placed.change(rules.begin_change, "main", GROUP, Epoch(2), 0, S8, Reason.REPAIR)
    assert await members(placed) == "3: s1+s8? s2 s3 s4 s5 s6+s7?"
    await end(placed, 3, keep_new=True)
    assert await members(placed) == "4: s1+s8? s2 s3 s4 s5 s7?"
    await placed.change(rules.end_change, "main", GROUP, Epoch(4), 0, keep_new=False)
    assert await members(placed) == "5: s1 s2 s3 s4 s5 s7?"


@pytest.mark.parametrize("expected", [0, 1, 3])
async def test_a_change_planned_on_other_members_is_refused(placed: Metadata, expected: int) -> None:
    await begin(placed, S7, 1)
    with pytest.raises(StaleMembership):
        await begin(placed, S8, expected)
    for keep_new in (False, True):
        with pytest.raises(StaleMembership):
            await end(placed, expected, keep_new=keep_new)
    assert await members(placed) == "2: s1 s2 s3 s4 s5 s6+s7?"


async def test_of_two_changes_that_expect_the_same_epoch_one_is_made(placed: Metadata) -> None:
    both = await asyncio.gather(begin(placed, S7, 1), begin(placed, S8, 1), return_exceptions=True)
    assert sorted(type(each).__name__ for each in both) == ["Group", "StaleMembership"]
    assert await members(placed) == "2: s1 s2 s3 s4 s5 s6+s7?"


async def test_a_node_that_holds_another_slot_takes_no_second_one(placed: Metadata) -> None:
    with pytest.raises(InvalidRequest):
        await begin(placed, NodeId("s1"), 1)
    with pytest.raises(InvalidRequest):
        await begin(placed, NodeId("s99"), 1)
    assert await members(placed) == "1: s1 s2 s3 s4 s5 s6"


async def test_changes_of_a_group_that_is_not_there_are_refused(placed: Metadata) -> None:
    for group in (GroupId(1), GroupId(-1)):
        with pytest.raises(InvalidRequest):
            await placed.change(rules.begin_change, "main", group, Epoch(1), 5, S7, Reason.REPAIR)
        with pytest.raises(InvalidRequest):
            await placed.change(rules.end_change, "main", group, Epoch(1), 5, keep_new=True)
        with pytest.raises(InvalidRequest):
            await placed.change(rules.set_loss_accepted, "main", group, True)
        with pytest.raises(InvalidRequest):
            await placed.change(rules.set_loss_accepted, "main", group, False)


async def test_a_change_of_one_group_leaves_the_others(placed: Metadata) -> None:
    before = (await placed.change(rules.add_group, "main", GroupId(1), SIX)).volume("main").groups[1]
    await begin(placed, S7, 1)
    await end(placed, 2, keep_new=True)
    await placed.change(rules.set_loss_accepted, "main", GROUP, True)
    assert (await placed.state()).volume("main").groups[1] == before


async def test_a_loss_stays_accepted_until_it_is_cleared(placed: Metadata) -> None:
    await placed.change(rules.set_loss_accepted, "main", GROUP, True)
    assert await members(placed) == "1*: s1 s2 s3 s4 s5 s6"
    await begin(placed, S6, 1)
    await placed.change(rules.begin_change, "main", GROUP, Epoch(2), 0, S8, Reason.REPAIR)
    await placed.change(rules.end_change, "main", GROUP, Epoch(3), 0, keep_new=True)
    assert await members(placed) == "4*: s8? s2 s3 s4 s5 +s6?"
    await end(placed, 4, keep_new=True)
    assert await members(placed) == "5*: s8? s2 s3 s4 s5 s6?"
    await placed.change(rules.set_loss_accepted, "main", GROUP, False)
    assert await members(placed) == "5: s8? s2 s3 s4 s5 s6?"


async def test_a_node_is_drained_and_takes_segments_again(placed: Metadata) -> None:
    await placed.change(rules.set_draining, S6, True)
    await placed.change(rules.put_nodes, NODES, [])  # as at each start
    assert [node.id for node in (await placed.state()).nodes if node.draining] == [S6]
    await placed.change(rules.set_draining, S6, False)
    assert not any(node.draining for node in (await placed.state()).nodes)
    with pytest.raises(InvalidRequest):
        await placed.change(rules.set_draining, NodeId("s99"), True)


async def test_a_node_is_removed_once_it_holds_nothing(placed: Metadata) -> None:
    with pytest.raises(
        InvalidRequest, match=r"remove s6: it still holds segments \(1\); run `sixfold nodes drain s6` first"
    ):
        await placed.change(rules.remove_node, S6)
    await placed.change(rules.put_nodes, [node for node in SPARE if node.id == S8], [])
    await placed.change(rules.remove_node, S8)
    assert S8 not in {node.id for node in (await placed.state()).nodes}
    with pytest.raises(InvalidRequest, match="no storage node of that name"):
        await placed.change(rules.remove_node, S8)
    await placed.change(rules.put_nodes, [node for node in SPARE if node.id == S8], [])
    await begin(placed, S8, 1)
    with pytest.raises(InvalidRequest, match="remove s8: it still holds segments"):
        await placed.change(rules.remove_node, S8)


async def test_six_nodes_are_the_minimum(tmp_path: Path) -> None:
    store = Metadata(SqliteStore(tmp_path / "metadata.db"))
    await store.change(rules.put_nodes, NODES, [])
    with pytest.raises(InvalidRequest, match="a volume needs 6 storage nodes"):
        await store.change(rules.remove_node, S6)
    assert len((await store.state()).nodes) == 6
    await store.close()


async def test_a_membership_change_survives_a_restart(tmp_path: Path) -> None:
    store = Metadata(SqliteStore(tmp_path / "metadata.db"))
    await store.change(rules.put_nodes, [*NODES, *SPARE], [])
    await store.change(rules.create_volume, "main", 1 << 20)
    await store.change(rules.add_group, "main", GROUP, SIX)
    await begin(store, S7, 1)
    await store.change(rules.set_loss_accepted, "main", GROUP, True)
    await store.change(rules.set_draining, S8, True)
    before, nodes = (await store.state()).volume("main"), (await store.state()).nodes
    await store.close()
    again = Metadata(SqliteStore(tmp_path / "metadata.db"))
    assert ((await again.state()).volume("main"), (await again.state()).nodes) == (before, nodes)
    await again.close()


# Forks, windows, deletion


def _origin(source: PlacedVolume, epoch: int = 5) -> Origin:
    timeline = Timeline(Epoch(epoch), ((Lsn(20), Lsn(30)), (Lsn(77), Lsn(1 << 40))))
    return Origin(source.id, Lsn(77), Epoch(4), timeline)


async def _forked(store: Metadata, name: str = "copy") -> PlacedVolume:
    await store.change(rules.add_group, "main", GROUP, SIX)
    source = (await store.state()).volume("main")
    groups = [Group(GROUP, Epoch(1), SIX, inherited_end=Lsn(70))]
    return (await store.change(rules.create_fork, name, source, _origin(source), groups)).volume(name)


async def test_a_fork_survives_a_restart(store: Metadata, tmp_path: Path) -> None:
    forked = await _forked(store)
    assert (forked.epoch, forked.window_s, forked.groups[0].created_count) == (5, WINDOW_S, 0)
    assert forked.groups[0].inherited_end == 70
    assert (await store.state()).volume("main").origin is None
    await store.close()
    again = Metadata(SqliteStore(tmp_path / "metadata.db"))
    assert (await again.state()).volume("copy") == forked
    await again.close()


async def test_a_name_is_given_once_until_its_volume_is_deleted(store: Metadata) -> None:
    first = await _forked(store)
    with pytest.raises(InvalidRequest, match="'copy' is already the name"):
        await _forked(store)
    await store.change(rules.delete_volume, "copy")
    with pytest.raises(InvalidRequest):
        (await store.state()).volume("copy")
    second = await _forked(store)
    assert second.id > first.id, "a node may still hold segments of the first"


async def test_a_source_stays_until_its_forks_have_its_layers(store: Metadata) -> None:
    await _forked(store)
    with pytest.raises(InvalidRequest, match="copy is still being created from it"):
        await store.change(rules.delete_volume, "main")
    for slot, member in enumerate(SIX[:4]):
        await store.change(rules.mark_created, "copy", GROUP, slot, member.node)
    await store.change(rules.delete_volume, "main")
    assert [volume.name for volume in (await store.state()).volumes()] == ["copy"]


async def test_the_newest_of_the_older_vdl_samples_is_kept(store: Metadata) -> None:
    for time_s in range(10):
        await store.change(
            rules.record_vdl_sample, "main", VdlSample(time_s, Lsn(10 * time_s)), needed_since_s=time_s - 3.5
        )
    assert [moment.lsn for moment in (await store.state()).vdl_samples("main")] == [50, 60, 70, 80, 90]


async def test_endpoints_may_swap_addresses_but_not_share_one(store: Metadata) -> None:
    await store.change(rules.put_endpoints, [Endpoint("a", "h:1"), Endpoint("a", "h:2", cluster="copy")])
    await store.change(rules.put_endpoints, [Endpoint("a", "h:2"), Endpoint("a", "h:1", cluster="copy")])
    with pytest.raises(InvalidRequest, match="cannot both listen on h:1"):
        await store.change(rules.put_endpoints, [Endpoint("b", "h:1")])
    await store.change(rules.remove_endpoint, "a", "copy")
    assert (await store.state()).endpoints == (Endpoint("a", "h:2"),)


async def test_a_cluster_is_created_in_one_step_and_its_endpoints_are_deleted_with_it(
    store: Metadata,
) -> None:
    await store.change(rules.put_endpoints, [Endpoint("a", "h:1")])
    fork, before = await _forked(store), await store.state()
    instance, endpoint = Instance("x1", "az1", "h:3", cluster="new"), Endpoint("a", "h:2", cluster="new")
    with pytest.raises(InvalidRequest, match="copy main: 'main' is already the name"):
        await store.change(rules.begin_cluster, "copy", "main", instance, [endpoint])
    with pytest.raises(InvalidRequest, match="cannot both listen"):
        await store.change(
            rules.begin_cluster, "copy", "new", instance, [Endpoint("a", "h:1", cluster="new")]
        )
    assert await store.state() == before
    await store.change(rules.begin_cluster, "copy", "new", instance, [endpoint])
    after = await store.state()
    assert (after.volume("new").id, after.instances[-1], after.endpoints[-1]) == (fork.id, instance, endpoint)
    assert set(encode_changes(before, after)) == {"volume/2", "instances", "endpoints"}
    await store.change(rules.delete_volume, "new")
    assert (await store.state()).endpoints == before.endpoints


async def test_a_change_of_an_outdated_state_is_refused_and_may_be_repeated(store: Metadata) -> None:
    await Metadata(store._store).change(rules.grant_epoch, "main", "w1")
    with pytest.raises(VolumeBusy):
        await store.change(rules.grant_epoch, "main", "w2")
    assert (await store.change(rules.grant_epoch, "main", "w2")).volume("main").epoch == 2


# Formats


def test_a_missing_field_has_its_default_and_an_unknown_one_is_refused() -> None:
    assert decode({"endpoints": b'[{"name":"a","address":"h:1"}]'}).endpoints == (Endpoint("a", "h:1"),)
    with pytest.raises(UnknownFormat):
        decode({"endpoints": b'[{"name":"a","address":"h:1","colour":1}]'})


FORMAT_1 = """
CREATE TABLE node (id TEXT PRIMARY KEY, az TEXT NOT NULL, address TEXT NOT NULL) STRICT;
CREATE TABLE instance (id TEXT PRIMARY KEY, az TEXT NOT NULL, address TEXT NOT NULL) STRICT;
CREATE TABLE volume (
    id           INTEGER PRIMARY KEY,
    name         TEXT NOT NULL UNIQUE,
    segment_size INTEGER NOT NULL CHECK (segment_size > 0),
    epoch        INTEGER NOT NULL DEFAULT 0,
    writer       TEXT NOT NULL DEFAULT ''
) STRICT;
CREATE TABLE volume_group (
    volume           INTEGER NOT NULL REFERENCES volume,
    id               INTEGER NOT NULL,
    membership_epoch INTEGER NOT NULL,
    born_lsn         INTEGER NOT NULL,
    PRIMARY KEY (volume, id)
) STRICT;
CREATE TABLE member (
    volume   INTEGER NOT NULL,
    group_id INTEGER NOT NULL,
    slot     INTEGER NOT NULL CHECK (slot BETWEEN 0 AND 5),
    node     TEXT NOT NULL REFERENCES node,
    created  INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (volume, group_id, slot),
    UNIQUE (volume, group_id, node),
    FOREIGN KEY (volume, group_id) REFERENCES volume_group
) STRICT;
INSERT INTO volume VALUES (1, 'main', 1048576, 3, 'w1');
INSERT INTO volume_group VALUES (1, 0, 1, 0), (1, 1, 1, 50);
INSERT INTO instance VALUES ('w1', 'az1', '127.0.0.1:5460');
PRAGMA user_version = 1;
"""
"""A database as the previous release wrote it."""


def write_format_1(path: Path) -> None:
    db = sqlite3.connect(path)
    db.executescript(FORMAT_1)
    db.executemany("INSERT INTO node VALUES (?, ?, ?)", [(n.id, n.az, n.address) for n in NODES])
    for group in (0, 1):
        rows = [(1, group, each.slot, each.node, int(each.slot != 2)) for each in SIX]
        db.executemany("INSERT INTO member VALUES (?, ?, ?, ?, ?)", rows)
    db.commit()
    db.close()


async def test_the_file_of_the_previous_release_is_migrated(tmp_path: Path) -> None:
    write_format_1(tmp_path / "metadata.db")
    for _ in range(2):
        store = Metadata(SqliteStore(tmp_path / "metadata.db"))
        volume = (await store.state()).volume("main")
        assert (volume.epoch, volume.writer, volume.segment_size) == (3, "w1", 1 << 20)
        assert len(volume.groups) == 2
        assert await members(store) == "1: s1 s2 s3? s4 s5 s6"
        assert (await store.state()).nodes == tuple(NODES)
        assert (await store.state()).instances == (Instance("w1", "az1", "127.0.0.1:5460"),)
        await store.close()
    store = Metadata(SqliteStore(tmp_path / "metadata.db"))
    await store.change(rules.put_nodes, SPARE, [])
    await begin(store, S7, 1)
    await end(store, 2, keep_new=True)
    assert await members(store) == "3: s1 s2 s3? s4 s5 s7?"
    await store.close()


async def test_a_volume_of_an_older_release_gets_a_window(tmp_path: Path) -> None:
    write_format_1(tmp_path / "metadata.db")
    store = Metadata(SqliteStore(tmp_path / "metadata.db"))
    assert (await store.state()).volume("main").window_s == WINDOW_S
    assert (await store.state()).vdl_samples("main") == ()
    await store.close()


async def test_the_migration_is_atomic(tmp_path: Path) -> None:
    write_format_1(tmp_path / "metadata.db")
    db = sqlite3.connect(tmp_path / "metadata.db")
    db.execute("CREATE VIEW revision AS SELECT 1")  # causes a conflict after the old tables are dropped
    with pytest.raises(VolumeBusy):
        SqliteStore(tmp_path / "metadata.db")
    db.execute("DROP VIEW revision")
    db.close()
    store = Metadata(SqliteStore(tmp_path / "metadata.db"))
    assert await members(store) == "1: s1 s2 s3? s4 s5 s6"
    await store.close()


async def test_a_file_of_format_10_keeps_its_records_and_gets_the_current_number(tmp_path: Path) -> None:
    store = Metadata(SqliteStore(path := tmp_path / "metadata.db"))
    before = await store.change(rules.create_volume, "main", 1 << 20)
    await store.close()
    db = sqlite3.connect(path)
    db.execute("PRAGMA user_version = 10")
    store = Metadata(SqliteStore(path))
    assert (await store.state()).records == before.records
    await store.close()
    assert db.execute("PRAGMA user_version").fetchone() == (FORMAT,)
    db.close()


async def test_a_file_of_a_later_release_is_refused(tmp_path: Path) -> None:
    db = sqlite3.connect(tmp_path / "metadata.db")
    db.execute(f"PRAGMA user_version = {FORMAT + 1}")
    db.close()
    with pytest.raises(UnknownFormat):
        Metadata(SqliteStore(tmp_path / "metadata.db"))


@pytest.mark.parametrize("is_format_7", [False, True])
async def test_the_schema_needs_no_recent_sqlite(tmp_path: Path, is_format_7: bool) -> None:
    """SQLite knows STRICT since 3.37, and RHEL 9 has 3.34."""
    path = tmp_path / "metadata.db"
    volume = (
        await (store := Metadata(SqliteStore(path))).change(rules.create_volume, "main", 1 << 20)
    ).volume("main")
    await store.close()
    if is_format_7:
        db = sqlite3.connect(path)
        db.executescript(
            "PRAGMA user_version = 7; PRAGMA writable_schema = ON;"
            "UPDATE sqlite_master SET sql = sql || ' STRICT' WHERE name = 'record'"
        )
        db.close()
    store = Metadata(SqliteStore(path))
    assert (await store.state()).volume("main") == volume
    await store.close()
    db = sqlite3.connect(path)
    assert not db.execute("SELECT name FROM sqlite_master WHERE sql LIKE '%STRICT%'").fetchall()
    assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    db.close()
