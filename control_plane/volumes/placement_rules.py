"""Places the segments of a protection group, each on a different node, so that each of three AZs has two slots. Pure.

Slots 0 and 1 are in the first AZ, 2 and 3 in the second, 4 and 5 in the third. Reachable nodes with a healthy
disk are preferred, then a zone's second machine, then nodes with fewer segments, then lower names. The choice
is deterministic, so a control plane that restarts halfway places a group in the same way again.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence

from control_plane.state.models.core import Group, Node, NodeId, SlotHolder
from volume.errors import QuorumLost
from volume.quorum import COPIES, SLOTS, SLOTS_PER_ZONE, copies_per_zone


def place(
    nodes: Iterable[Node],
    segments_on: Mapping[NodeId, int],
    fit: Collection[NodeId],
    copies: int = COPIES,
) -> tuple[SlotHolder, ...]:
    """Choose the nodes of a new group. Raises QuorumLost unless enough AZs have enough nodes."""
    per_zone = copies_per_zone(copies)
    zones, share = copies // per_zone, SLOTS // copies

    def cost(node: Node) -> tuple[bool, int, str]:
        return node.id not in fit, segments_on.get(node.id, 0), node.id

    by_az: dict[str, list[Node]] = {}
    for node in sorted((node for node in nodes if not node.draining), key=cost):
        by_az.setdefault(node.az, []).append(node)
    chosen = {az: _best(found, fit, per_zone) for az, found in by_az.items() if len(found) >= per_zone}
    if len(chosen) < zones:
        raise QuorumLost(
            f"cannot place a protection group: {len(chosen)} zones have {per_zone} storage nodes,"
            f" but {zones} are needed"
        )

    def cost_of_az(az: str) -> tuple[bool, int, str]:
        pair = chosen[az]
        unfit = any(node.id not in fit for node in pair)
        return unfit, sum(segments_on.get(node.id, 0) for node in pair), az

    cheapest = sorted(sorted(chosen, key=cost_of_az)[:zones])
    holders = [node.id for az in cheapest for node in chosen[az]]
    assert len(set(holders)) == copies
    return tuple(
        SlotHolder(slot, node, more_slots=tuple(range(slot + 1, slot + share)))
        for slot, node in zip(range(0, SLOTS, share), holders, strict=True)
    )


def _best(nodes: Sequence[Node], fit: Collection[NodeId], count: int) -> list[Node]:
    """The best of a zone's nodes, and then the best on other machines."""
    first, *others = nodes
    others.sort(key=lambda node: (node.id not in fit, node.failure_domain == first.failure_domain != ""))
    return [first, *others][:count]


def replacement_for(
    group: Group, slot: int, nodes: Iterable[Node], load: Mapping[NodeId, int], usable: Collection[NodeId]
) -> NodeId | None:
    """Return the node that should take over the slot, and the later slots of its member, or None.

    A zone holds two slots of a group. It gets a third only if no node is usable in any zone that lacks a
    member. That member moves back when such a zone recovers (repair_rules.py). A zone never gets a second
    member with two slots, because it could then acknowledge a commit alone.
    """
    nodes = list(nodes)
    az_of = {node.id: node.az for node in nodes}
    taken = {member.node for member in group.members}
    # In a slot that is being replaced, the replacement counts.
    moving = group.slots_from(slot)
    others = {
        it: each for each in (*group.voters, *group.replacements) for it in each.slots if it not in moving
    }
    room = max(0, SLOTS_PER_ZONE - len(moving))
    held = [az_of.get(member.node) for member in others.values()]
    free = [node for node in nodes if node.id in usable and node.id not in taken]
    with_room = [node for node in free if held.count(node.az) <= room]
    if not with_room and len(moving) == 1 and any(member.slot == slot for member in group.members):
        wanting = {node.az for node in nodes if held.count(node.az) <= room}
        if any(node.az in wanting and node.id in usable for node in nodes):
            # A zone is up, but all its nodes already hold segments of the group: it needs another node.
            return None
        with_room = free
    own = next((az_of.get(member.node) for member in group.members if slot in member.slots), None)

    machine_of = {node.id: node.failure_domain for node in nodes}
    machines = [machine_of.get(member.node) or None for member in others.values()]

    def cost(node: Node) -> tuple[int, bool, int, int, str]:
        # Among zones without room, prefer the one with the fewest members: a group split three and three survives the loss
        # of a zone, one split two and four does not.
        crowd = max(held.count(node.az), room)
        return crowd, node.az != own, machines.count(node.failure_domain), load.get(node.id, 0), node.id

    best = min(with_room, key=cost, default=None)
    return best.id if best is not None else None
