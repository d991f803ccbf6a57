"""The basic transitions of the control plane's state. Pure.

Each rule returns the next state, or raises InvalidRequest unless it says otherwise.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any, Final

from cluster import volume_names
from cluster.engine import EngineName
from cluster.phase import TRANSITIONS, Transition, flags_for
from cluster.routing.endpoint import Endpoint
from cluster.writer_term import WriterTerm
from control_plane.state.models.core import (
    WINDOW_S,
    ClusterSpec,
    Group,
    Instance,
    Node,
    NodeId,
    Origin,
    PlacedVolume,
    Placement,
    Reason,
    SlotHolder,
    segments_by_node,
)
from control_plane.state.state import State, VolumeRecord
from control_plane.state.volumes.retention import VdlSample, is_pending, thinned
from volume.errors import InvalidRequest, StaleEpoch, StaleMembership
from volume.ids import MAIN_VOLUME, Epoch, GroupId, VolumeId
from volume.quorum import one_copy_refusal
from volume.quorum_set import membership_problem

WRITER_TERMS_KEPT: Final = 1000

HISTORIES_UNREPORTED: Final = 4
"""How many history numbers may be unreported, because the engine crashed soon after it had started them."""

# Storage nodes, instances and endpoints


def check_has_peers(state: State, action: str) -> None:
    """Refuse an action that involves a second node. A single copy never moves, because commits would wait for it."""
    if state.copies == 1:
        raise InvalidRequest(one_copy_refusal(action))


def put_nodes(state: State, nodes: Sequence[Node], instances: Sequence[Instance]) -> State:
    """Add or update nodes and instances. A node keeps its flags, and an instance its cluster and settings.

    Members know each other by address, so a group with a member that has moved gets a new membership epoch.
    """
    known, moved = {each.id: each for each in state.nodes}, set()
    for node in nodes:
        old = known.get(node.id, node)
        known[node.id] = replace(node, draining=old.draining, surplus=old.surplus)
        if (old.az, old.address) != (node.az, node.address):
            moved.add(node.id)
    for volume in state.volumes() if moved else ():
        groups = (
            _next_membership(group, group.members) if any(it.node in moved for it in group.members) else group
            for group in volume.groups
        )
        state = change_volume(state, volume.id, groups=tuple(groups))
    state = replace(state, nodes=tuple(known[id] for id in sorted(known)))
    by_id = {each.id: each for each in state.instances}
    for each in instances:
        known_instance = by_id.get(each.id, each)
        by_id[each.id] = replace(each, cluster=known_instance.cluster, settings=known_instance.settings)
    return replace(state, instances=tuple(by_id[id] for id in sorted(by_id)))


def set_draining(state: State, node: NodeId, draining: bool) -> State:
    if all(each.id != node for each in state.nodes):
        raise InvalidRequest(f"cannot drain {node}: there is no storage node of that name")
    check_has_peers(state, f"drain {node}")
    nodes = (
        replace(each, draining=draining, surplus=each.surplus and draining) if each.id == node else each
        for each in state.nodes
    )
    return replace(state, nodes=tuple(nodes))


def remove_node(state: State, node: NodeId) -> State:
    check_has_peers(state, f"remove {node}")
    if held := segments_by_node(state.volumes())[node]:
        raise InvalidRequest(
            f"cannot remove {node}: it still holds segments ({held}); run `sixfold nodes drain {node}` first"
        )
    left = tuple(each for each in state.nodes if each.id != node)
    if left == state.nodes:
        raise InvalidRequest(f"cannot remove {node}: there is no storage node of that name")
    if len(left) < state.copies:
        raise InvalidRequest(f"cannot remove {node}: a volume needs {state.copies} storage nodes")
    return replace(state, nodes=left)


def remove_instance(state: State, id: str) -> State:
    left = tuple(each for each in state.instances if each.id != id)
    if left == state.instances:
        raise InvalidRequest(f"cannot remove {id}: there is no instance of that name")
    if state.has_volume(cluster := state.instance(id).cluster):
        state = change_spec(state, cluster, is_cluster=True)
    return replace(
        state,
        instances=left,
        api_records={it.key: it for it in state.api_records.values() if it.instance != id},
    )


def put_endpoints(state: State, rows: Sequence[Endpoint]) -> State:
    """Add endpoints, or replace those of the same cluster and name. In the result no two may share an address."""
    at: dict[str, Endpoint] = {}
    for row in {(each.cluster, each.name): each for each in (*state.endpoints, *rows)}.values():
        if (other := at.setdefault(row.address, row)) is not row:
            raise InvalidRequest(f"endpoints {other.name} and {row.name} cannot both listen on {row.address}")
    return replace(state, endpoints=tuple(at[address] for address in sorted(at)))


def remove_endpoint(state: State, name: str, cluster: str = MAIN_VOLUME) -> State:
    left = tuple(each for each in state.endpoints if (each.cluster, each.name) != (cluster, name))
    if left == state.endpoints:
        raise InvalidRequest(f"cannot remove endpoint {name}: it does not exist")
    return replace(state, endpoints=left)


# Volumes


def check_name(name: str, action: str) -> None:
    """May a user give this name to a cluster or a snapshot?"""
    if not volume_names.USER_NAME.fullmatch(name):
        raise InvalidRequest(
            f"{action}: {name!r} is not a valid name; use up to 63 letters, digits, `_`, `.` and `-`"
        )


def create_volume(
    state: State,
    name: str,
    segment_size: int,
    engine: EngineName = EngineName.POSTGRES,
    encrypted: bool = False,
) -> State:
    """Add a volume without groups, in epoch 0. An existing volume is left unchanged."""
    if segment_size <= 0:
        raise InvalidRequest(f"cannot create volume {name}: the segment size must be above 0")
    volume = PlacedVolume(
        _next_id(state),
        name,
        segment_size,
        Epoch(0),
        "",
        (),
        None,
        WINDOW_S,
        engine=engine,
        encrypted=encrypted,
    )
    return state if state.has_volume(name) else _with(state, VolumeRecord(volume))


def create_fork(
    state: State,
    name: str,
    source: PlacedVolume,
    origin: Origin,
    groups: Sequence[Group],
    moment_s: float = 0.0,
) -> State:
    """Add a volume that starts as a copy of the source. Its epoch is that of its first timeline."""
    check_name_unused(state, name, f"cannot copy {source.name}")
    id, placed = _next_id(state), Placement(groups)
    if any(_checked(state, each[0]) is not each[0] for each in placed.by_members):
        placed = Placement(_checked(state, group) for group in groups)
    fork = PlacedVolume(
        id,
        name,
        source.segment_size,
        origin.timeline.epoch,
        "",
        placed,
        origin,
        source.window_s,
        engine=source.engine,
        encrypted=source.encrypted,
    )
    inherited = state.spec(cluster_of(state.live_record(source.id))).options
    return _with(state, VolumeRecord(fork, owner=id, spec=ClusterSpec(moment_s=moment_s, options=inherited)))


def cluster_of(record: VolumeRecord) -> str:
    """Return the cluster whose parameters apply to the volume.

    A volume left by a backtrack, or that of a multi-writer member, has none of its own.
    """
    return volume_names.without_member(record.left[0] if record.left else record.volume.name)


def change_spec(state: State, name: str, **fields: Any) -> State:
    record = state.record(name)
    return _with(state, replace(record, spec=replace(record.spec, **fields)))


def transition(state: State, name: str, event: Transition, /, **fields: Any) -> State:
    """Move a cluster to its next phase, and set these fields of its spec with it.

    Nothing changes if the transition has no effect in the current phase.
    """
    if (phase := TRANSITIONS[event].get(state.phase(name))) is None:
        return state
    return change_spec(state, name, **flags_for(phase, state.spec(name).flags)._asdict(), **fields)


def begin_cluster(
    state: State, fork: str, name: str, instance: Instance | None, endpoints: Sequence[Endpoint]
) -> State:
    """Turn a fork into a cluster: give it its name, its first instance and its endpoints."""
    origin = state.volume(fork).origin
    check_name_unused(
        state, name, f"cannot copy {state.records[origin.source].volume.name}" if origin else "create"
    )
    state = change_spec(rename(state, fork, name), name, is_cluster=True)
    return put_endpoints(put_nodes(state, (), [instance] if instance else []), endpoints)


def replace_volume(state: State, name: str, fork: str, old_name: str, until_s: float) -> State:
    """Replace a cluster's volume with the fork, and rename the old volume.

    The fork takes over the name, the writer terms and the history numbers.
    """
    state = rename(rename(state, name, old_name), fork, name)
    old, new = state.record(old_name), state.record(name)
    new = replace(new, writer_terms=old.writer_terms, owner=old.owner, before=old.volume.id)
    source = state.records[new.volume.origin.source] if new.volume.origin else old
    new = replace(new, histories_used=max(old.last_history, source.last_history) + HISTORIES_UNREPORTED)
    new = replace(new, spec=replace(old.spec, number=old.number, created_s=old.created_s))
    left = replace(old, writer_terms=(), left=(name, until_s), spec=ClusterSpec(number=old.number))
    return _with(state, new, left)


def check_no_regions(state: State, cluster: str, action: str) -> None:
    """Raise InvalidRequest if the cluster has other regions. `action` is as in "cannot delete shop"."""
    if state.region_state(cluster).others:
        raise InvalidRequest(
            f"{action}: it is a region of a global database; run `sixfold regions remove` in each secondary region first"
        )


def delete_volume(state: State, name: str) -> State:
    """Delete a volume and free its name.

    This also removes the cluster's endpoints, API records and region state, and all members of the volume's groups.
    """
    old = state.record(name)
    for other in state.volumes():
        if is_pending(other, old.volume):
            raise InvalidRequest(f"cannot delete volume {name}: {other.name} is still being created from it")
    groups = tuple(_next_membership(group, ()) for group in old.volume.groups)
    gone = replace(old.volume, name=volume_names.deleted(old.volume.id), groups=groups)
    later = (replace(each, before=old.before) for each in state.records.values() if each.before == gone.id)
    spec = ClusterSpec(number=old.spec.number)
    rest = VolumeRecord(gone, deleted=True, history=old.history, spec=spec, release=old.release)
    state = _with(state, *later, rest)
    state = replace(
        state, api_records={it.key: it for it in state.api_records.values() if it.cluster != name}
    )
    state = replace(state, backups=tuple(each for each in state.backups if each.cluster != name))
    state = replace(state, region_states=tuple(each for each in state.region_states if each[0] != name))
    return replace(state, endpoints=tuple(each for each in state.endpoints if each.cluster != name))


def set_window(state: State, name: str, window_s: int) -> State:
    for each in state.volume_names(name):
        state = change_volume(state, state.volume(each).id, window_s=window_s)
    return state


def record_vdl_sample(
    state: State, name: str, sample: VdlSample, needed_since_s: float, cut: int = 0
) -> State:
    """Add a VDL sample. Remove those below the cut, and those that are older than the last one before `needed_since_s`."""
    record = state.record(name)
    samples = sorted((*record.vdl_samples, sample), key=lambda each: each.lsn)
    first = max([cut, *(each.lsn for each in samples if each.time_s <= needed_since_s)])
    kept = thinned([each for each in samples if each.lsn >= first], record.volume.window_s)
    return _with(state, replace(record, vdl_samples=kept))


def _next_id(state: State) -> VolumeId:
    return VolumeId(state.highest_volume_id + 1)


def check_name_unused(state: State, name: str, action: str) -> None:
    _check_no_volume(state, name, action)
    if name == state.shared.name != MAIN_VOLUME:
        raise InvalidRequest(f"{action}: {name!r} is the name under which {MAIN_VOLUME} was restored")


def _check_no_volume(state: State, name: str, action: str) -> None:
    if state.has_volume(name):
        raise InvalidRequest(f"{action}: {name!r} is already the name of a cluster or snapshot")


def rename(state: State, old: str, new: str) -> State:
    _check_no_volume(state, new, f"cannot rename {old}")
    return change_volume(state, state.volume(old).id, name=new)


def _with(state: State, *records: VolumeRecord) -> State:
    return replace(state, records={**state.records, **{each.volume.id: each for each in records}})


def change_record(state: State, id: VolumeId, /, **fields: Any) -> State:
    return _with(state, replace(state.records[id], **fields))


def change_volume(state: State, id: VolumeId, /, **fields: Any) -> State:
    record = state.records[id]
    return _with(state, replace(record, volume=replace(record.volume, **fields)))


# Writers


def grant_epoch(state: State, name: str, writer: str, now_us: int = 0) -> State:
    volume = state.volume(name)
    epoch, opened_us = Epoch(volume.epoch + 1), volume.first_opened_us or now_us
    return change_volume(state, volume.id, epoch=epoch, writer=writer, first_opened_us=opened_us)


def promote(state: State, name: str, writer_term: WriterTerm) -> State:
    """Promote an instance to writer. Raises StaleEpoch unless the term is the next one."""
    record, term = state.record(name), writer_term.term
    newest = record.writer_terms[0].term if record.writer_terms else 0
    if term != newest + 1:
        raise StaleEpoch(
            f"cannot promote {writer_term.writer} to writer of {name} in term {term}: term {newest} has"
            " already begun"
        )
    return add_writer_term(state, name, writer_term)


def add_writer_term(state: State, name: str, writer_term: WriterTerm) -> State:
    record = state.record(name)
    return _with(state, replace(record, writer_terms=(writer_term, *record.writer_terms)[:WRITER_TERMS_KEPT]))


def record_served(state: State, name: str, term: int, served_at_s: float) -> State:
    """Record that the writer of this term serves clients.

    If it is the newest, no writer of an earlier volume still does.
    """
    record = state.record(name)
    noted = tuple(
        replace(each, served_at_s=served_at_s) if each.term == term and each.served_at_s is None else each
        for each in record.writer_terms
    )
    before = None if noted and noted[0].term == term else record.before
    return _with(state, replace(record, writer_terms=noted, before=before))


def record_history(state: State, volume: VolumeId, history: int) -> State:
    if (record := state.records.get(volume)) is None:
        raise InvalidRequest(f"note history {history}: there is no volume {volume}")
    return _with(state, replace(record, history=max(record.history, history)))


# Groups


def add_group(state: State, name: str, group: GroupId, members: Sequence[SlotHolder]) -> State:
    """Append a group, in membership epoch 1. An existing group is left unchanged."""
    count = len(state.volume(name).groups)
    if group > count:
        raise InvalidRequest(f"add group {group} to {name}: it has {count} groups")
    return state if group < count else _with_group(state, name, Group(group, Epoch(1), tuple(members)))


def mark_created(state: State, name: str, group: GroupId, slot: int, node: NodeId) -> State:
    """Record that the node holds the segment. Nothing changes if it is no longer a member."""
    if group >= len(state.volume(name).groups):
        return state
    old = _group(state, name, group)
    new = (replace(it, created=True) if (it.slot, it.node) == (slot, node) else it for it in old.members)
    return _with_group(state, name, replace(old, members=tuple(new)))


def begin_change(
    state: State, name: str, group: GroupId, expected: Epoch, slot: int, target: NodeId, reason: Reason
) -> State:
    """Begin the next membership epoch, in which a replacement on `target` is filled beside the slot's member.

    The replacement gets that member's slots from this one on. Unless these are all, the group gains a copy.
    An earlier replacement is removed. So is a member on the same node, which has lost its segment.
    """
    old = _group(state, name, group, expected)
    new = SlotHolder(slot, target, reason=reason, more_slots=old.slots_from(slot)[1:])
    kept = (each for each in old.members if each.slot != slot or not (each.filling or each.node == target))
    return _with_group(state, name, _next_membership(old, (*kept, new)))


def begin_handover(
    state: State, name: str, group: GroupId, expected: Epoch, slot: int, receiver: NodeId
) -> State:
    """Begin the next membership epoch, in which the voter on `receiver` also holds the slots of this slot's voter."""
    old = _group(state, name, group, expected)
    if (giver := old.voter_of(slot)) is None or old.successors:
        raise InvalidRequest(f"hand over slot {slot} of pg{group}: the group is changing")
    members = (
        replace(it, more_slots=it.more_slots + giver.slots) if it.node == receiver else it
        for it in old.members
    )
    return _with_group(state, name, _next_membership(old, members))


def end_change(
    state: State, name: str, group: GroupId, expected: Epoch, slot: int, *, keep_new: bool
) -> State:
    """Begin the next membership epoch, in which the slots that move with this one have only their new or old member."""
    old = _group(state, name, group, expected)
    if (new := next((each for each in old.successors if each.slot == slot), None)) is None:
        raise InvalidRequest(f"end the change of slot {slot} of pg{group}: there is none")
    members = []
    for each in old.members:
        if (each.node == new.node) == keep_new:
            members.append(replace(each, reason=None) if keep_new else each)
        elif each.slot not in new.slots:
            members.append(
                replace(each, more_slots=tuple(it for it in each.more_slots if it not in new.slots))
            )
    return _with_group(state, name, _next_membership(old, members))


def set_loss_accepted(state: State, name: str, group: GroupId, accepted: bool) -> State:
    return _with_group(state, name, replace(_group(state, name, group), loss_accepted=accepted))


def _group(state: State, name: str, group: GroupId, expected: Epoch | None = None) -> Group:
    """Return the group. Raises StaleMembership unless its epoch is as expected."""
    groups = state.volume(name).groups
    if not 0 <= group < len(groups):
        raise InvalidRequest(f"change pg{group} of {name}: it has {len(groups)} groups")
    if expected not in (None, found := groups[group].membership_epoch):
        raise StaleMembership(f"change pg{group} of {name} after membership {expected}: it is {found}")
    return groups[group]


def _next_membership(group: Group, members: Iterable[SlotHolder]) -> Group:
    return replace(group, membership_epoch=Epoch(group.membership_epoch + 1), members=tuple(members))


def _checked(state: State, group: Group) -> Group:
    """Validate and sort the group's members. They hold all six slots, and each needs a known node of its own."""
    free = {node.id for node in state.nodes}
    for member in group.members:
        if member.node not in free:
            raise InvalidRequest(f"place pg{group.id}: {member.node} cannot hold slot {member.slot}")
        free.remove(member.node)
    if problem := membership_problem(group.members):
        raise InvalidRequest(f"place pg{group.id}: {problem}")
    members = tuple(sorted(group.members, key=lambda each: (each.slot, each.filling)))
    return group if members == group.members else replace(group, members=members)


def _with_group(state: State, name: str, group: Group) -> State:
    volume = state.volume(name)
    groups = list(volume.groups)
    groups[group.id : group.id + 1] = [_checked(state, group)]
    return change_volume(state, volume.id, groups=Placement(groups))
