"""Membership changes on the cluster model, in fixed and in random scenarios."""

import random
from collections.abc import Awaitable, Callable, Collection
from dataclasses import replace
from itertools import permutations
from typing import Final

import pytest

from control_plane.state import rules
from control_plane.state.models.core import NodeId
from tests.simulation.virtual_loop import run
from tests.unit.control_plane.volumes.cluster_model import TIMEOUTS, Cluster
from volume.ids import GroupId
from volume.limits import LEASE_S
from volume.quorum import COPY_CHOICES

_SIX: Final = {"a": "az1", "b": "az1", "c": "az2", "d": "az2", "e": "az3", "f": "az3"}
_NINE: Final = _SIX | {"g": "az1", "h": "az2", "i": "az3"}
_MORE: Final = {"j": "az1", "k": "az2", "l": "az3"}
_GROUP: Final = GroupId(0)


def _with_cluster(
    work: Callable[[Cluster], Awaitable[None]],
    zones: dict[str, str],
    groups: int = 1,
    seed: int = 1,
    unheard: Collection[str] = (),
    copies: int = 6,
) -> None:
    async def main() -> None:
        cluster = Cluster(zones, groups, random.Random(seed), copies)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("control_plane.volumes.repair_controller.plan_membership", cluster.planned)
            await cluster.start(unheard)
            await work(cluster)
        await cluster.metadata.close()

    run(main())


async def _pass(cluster: Cluster, seconds: float) -> None:
    """Run controller rounds while the writer writes, without gossip."""
    for _ in range(int(seconds / 0.5)):
        await cluster.round()
        cluster.write(cluster.logs[_GROUP].writers[-1])
        await cluster.check()


def _down(cluster: Cluster, *nodes: str) -> None:
    for node in nodes:
        cluster.machines[NodeId(node)].up = False


def _up(cluster: Cluster, *nodes: str) -> None:
    for node in nodes:
        cluster.machines[NodeId(node)].up = True


def _wipe(cluster: Cluster, *nodes: str) -> None:
    for node in nodes:
        cluster.machines[NodeId(node)].wipe()


def test_a_lost_node_is_replaced_while_commits_continue() -> None:
    async def scenario(cluster: Cluster) -> None:
        _down(cluster, "f")
        await _pass(cluster, TIMEOUTS.unreachable_s + 1)
        assert await cluster.describe() == ["a b c d e f+i"]
        before = cluster.logs[_GROUP].acknowledged
        await _pass(cluster, 1)
        assert cluster.logs[_GROUP].acknowledged > before, "five slots are enough"
        cluster.gossip()
        await _pass(cluster, LEASE_S + 2)
        assert await cluster.describe() == ["a b c d e i"]
        await cluster.until_healthy()
        assert await cluster.describe() == ["a b c d e i"]

    _with_cluster(scenario, _NINE)


def test_reports_that_a_frozen_control_plane_missed_make_no_suspect() -> None:
    async def scenario(cluster: Cluster) -> None:
        await cluster.round()
        cluster.hidden_from_control = {NodeId("f")}  # its only response since then is late
        await cluster.round(60.0)
        assert await cluster.describe() == ["a b c d e f"]
        cluster.hidden_from_control = set()
        await cluster.round()
        _down(cluster, "e")
        await cluster.round(60.0)
        assert await cluster.describe() == ["a b c d e f"]
        await _pass(cluster, TIMEOUTS.unreachable_s + 1)
        assert await cluster.describe() == ["a b c d e+i f"], "who stays away is"

    _with_cluster(scenario, _NINE)


def test_a_suspect_that_returns_keeps_its_place_and_the_replacement_goes() -> None:
    async def scenario(cluster: Cluster) -> None:
        _down(cluster, "f")
        await _pass(cluster, TIMEOUTS.unreachable_s + 1)
        assert await cluster.describe() == ["a b c d e f+i"]
        _up(cluster, "f")
        await _pass(cluster, 1)
        assert await cluster.describe() == ["a b c d e f"]
        await cluster.until_healthy()
        assert cluster.segment("i", _GROUP) is None, "it has forgotten its segment"

    _with_cluster(scenario, _NINE)


def test_a_node_that_comes_back_empty_is_filled_again_in_its_own_place() -> None:
    async def scenario(cluster: Cluster) -> None:
        _wipe(cluster, "f")
        await _pass(cluster, TIMEOUTS.failed_s + 1.5)
        assert await cluster.describe() == ["a b c d e +f"]
        await cluster.until_healthy()
        assert await cluster.describe() == ["a b c d e f"]

    _with_cluster(scenario, _SIX)


def test_a_segment_whose_creation_was_not_confirmed_is_refilled_when_it_is_lost() -> None:
    async def scenario(cluster: Cluster) -> None:
        _down(cluster, "a", "b")  # so e and f are needed for four acknowledgements
        cluster.write(cluster.logs[_GROUP].writers[-1])
        assert cluster.logs[_GROUP].acknowledged > 0
        _wipe(cluster, "e", "f")
        _up(cluster, "a", "b")
        await _pass(cluster, TIMEOUTS.failed_s + 2.5)
        assert "+e" in (await cluster.describe())[0]
        await cluster.until_healthy()
        assert await cluster.describe() == ["a b c d e f"]

    _with_cluster(scenario, _SIX, unheard="ef")


def test_a_segment_that_its_node_reports_counts_as_created() -> None:
    async def scenario(cluster: Cluster) -> None:
        assert [group.created_count for group in await cluster.groups()] == [4]
        await cluster.round()
        assert [group.created_count for group in await cluster.groups()] == [6]
        await _pass(cluster, TIMEOUTS.failed_s + 2.5)
        assert await cluster.describe() == ["a b c d e f"]

    _with_cluster(scenario, _SIX, unheard="ef")


def test_a_zone_that_is_gone_is_spread_over_the_others_and_comes_back() -> None:
    async def scenario(cluster: Cluster) -> None:
        _down(cluster, "e", "f", "i")
        for _ in range(4):
            await _pass(cluster, TIMEOUTS.unreachable_s + LEASE_S)
            cluster.gossip()
            cluster.gossip()
        assert await cluster.zones() == [{"az1": 3, "az2": 3}]
        _up(cluster, "e", "f", "i")
        await cluster.until_healthy()
        assert await cluster.zones() == [{"az1": 2, "az2": 2, "az3": 2}]

    _with_cluster(scenario, _NINE)


def test_a_drained_node_is_left_by_all_groups() -> None:
    async def scenario(cluster: Cluster) -> None:
        await cluster.metadata.change(rules.set_draining, NodeId("f"), True)
        await cluster.until_healthy()
        for _ in range(80):
            await cluster.round()
            cluster.gossip()
        assert cluster.machines[NodeId("f")].segments == {}
        assert await cluster.zones() == [{"az1": 2, "az2": 2, "az3": 2}] * 3
        await cluster.until_healthy()

    _with_cluster(scenario, _NINE, groups=3)


def test_a_replacement_takes_over_the_lease_and_need_not_wait_for_its_end() -> None:
    async def scenario(cluster: Cluster) -> None:
        _down(cluster, "f")
        await _pass(cluster, TIMEOUTS.unreachable_s)
        before_fence_s = cluster.now_s
        for _ in range(4):
            await _pass(cluster, 0.5)
            cluster.gossip()
        assert await cluster.describe() == ["a b c d e i"]
        assert cluster.machines[NodeId("i")].lease_until_s >= before_fence_s + LEASE_S

    _with_cluster(scenario, _NINE)


def test_a_replacement_that_fails_before_it_is_confirmed_does_not_block_its_slot() -> None:
    async def scenario(cluster: Cluster) -> None:
        _down(cluster, "f")
        await _pass(cluster, TIMEOUTS.unreachable_s + 1)
        assert await cluster.describe() == ["a b c d e f+i"]
        # The response to its creation was lost, and so was its disk.
        (group,) = (await cluster.metadata.state()).volume("main").groups
        group = replace(group, members=tuple(replace(it, created=it.node != "i") for it in group.members))
        await cluster.metadata.change(lambda state: rules._with_group(state, "main", group))
        replacement = cluster.segment("i", _GROUP)
        assert replacement is not None
        replacement.failed = True
        await _pass(cluster, TIMEOUTS.failed_s + 1)
        assert await cluster.describe() == ["a b c d e f"]

    _with_cluster(scenario, _NINE)


@pytest.mark.parametrize("wiped", [False, True])
def test_a_node_that_cannot_create_a_segment_is_skipped(wiped: bool) -> None:
    async def scenario(cluster: Cluster) -> None:
        await cluster.add("j", "az3")
        cluster.machines[NodeId("i")].full = True
        cluster.machines[NodeId("f")].full = wiped
        (_wipe if wiped else _down)(cluster, "f")
        for _ in range(40):
            await cluster.round()
            cluster.gossip()
        assert await cluster.describe() == ["a b c d e j"]
        epochs = [group.membership_epoch for group in await cluster.groups()]
        for _ in range(40):
            await cluster.round()
            cluster.gossip()
        assert [group.membership_epoch for group in await cluster.groups()] == epochs, (
            "and that is the end of it"
        )

    _with_cluster(scenario, _NINE)


def test_a_repair_that_can_go_nowhere_else_waits_for_its_node() -> None:
    async def scenario(cluster: Cluster) -> None:
        cluster.machines[NodeId("i")].full = True
        _down(cluster, "f")
        for _ in range(20):
            await cluster.round()
        assert await cluster.describe() == ["a b c d e f+i"]
        (group,) = await cluster.groups()
        assert group.membership_epoch == 2
        cluster.machines[NodeId("i")].full = False
        for _ in range(10):
            await cluster.round()
            cluster.gossip()
        assert await cluster.describe() == ["a b c d e i"]

    _with_cluster(scenario, _NINE)


@pytest.mark.parametrize("drained", [False, True])
def test_a_node_without_space_for_a_copy_is_skipped(drained: bool) -> None:
    async def scenario(cluster: Cluster) -> None:
        await cluster.add("j", "az3")
        cluster.machines[NodeId("i")].cramped = True
        if drained:
            await cluster.metadata.change(rules.set_draining, NodeId("f"), True)
        else:
            _down(cluster, "f")
        for _ in range(40):
            await cluster.round()
            cluster.gossip()
        assert await cluster.describe() == ["a b c d e j"]

    _with_cluster(scenario, _NINE)


def test_a_copy_that_can_go_nowhere_else_waits_for_room() -> None:
    async def scenario(cluster: Cluster) -> None:
        cluster.machines[NodeId("i")].cramped = True
        _down(cluster, "f")
        for _ in range(40):
            await cluster.round()
            cluster.gossip()
        assert await cluster.describe() == ["a b c d e f+i"]
        (group,) = await cluster.groups()
        assert group.membership_epoch == 2
        cluster.machines[NodeId("i")].cramped = False
        for _ in range(10):
            await cluster.round()
            cluster.gossip()
        assert await cluster.describe() == ["a b c d e i"]

    _with_cluster(scenario, _NINE)


def test_a_move_to_a_node_that_cannot_create_the_segment_is_cancelled() -> None:
    async def scenario(cluster: Cluster) -> None:
        cluster.machines[NodeId("i")].full = True
        await cluster.metadata.change(rules.set_draining, NodeId("f"), True)
        for _ in range(20):
            await cluster.round()
        assert await cluster.describe() == ["a b c d e f"]
        await cluster.add("j", "az3")
        for _ in range(20):
            await cluster.round()
            cluster.gossip()
        assert await cluster.describe() == ["a b c d e j"]

    _with_cluster(scenario, _NINE)


def test_after_a_start_nothing_is_placed_on_a_node_that_has_not_answered_yet() -> None:
    async def scenario(cluster: Cluster) -> None:
        _down(cluster, "i")
        await _pass(cluster, TIMEOUTS.unreachable_s + 1)
        await cluster.metadata.change(rules.set_draining, NodeId("f"), True)
        for restarted in (False, True):
            if restarted:
                cluster.restart_control()
            for _ in range(20):
                await cluster.round()
                assert await cluster.describe() == ["a b c d e f"]
        _up(cluster, "i")
        await cluster.until_healthy()
        for _ in range(20):
            await cluster.round()
            cluster.gossip()
        assert await cluster.describe() == ["a b c d e i"]

    _with_cluster(scenario, _NINE)


def test_a_writer_with_a_stale_membership_is_not_acknowledged_by_informed_members() -> None:
    async def scenario(cluster: Cluster) -> None:
        log = cluster.logs[_GROUP]
        old = log.writers[-1]
        _down(cluster, "f")
        for _ in range(9):
            await cluster.round()  # there are no writes, so the old writer does not notice
        assert await cluster.describe() == ["a b c d e f+i"]
        before = old.frontier.vdl
        old.learn = lambda _members: None  # type: ignore[method-assign]
        cluster.write(old)
        assert old.frontier.vdl == before

    _with_cluster(scenario, _NINE)


def test_a_replacement_has_made_the_promises_of_its_group_before_it_votes() -> None:
    async def scenario(cluster: Cluster) -> None:
        _down(cluster, "f")
        opening = await cluster.begin_opening(_GROUP)
        assert opening is not None and opening.epoch == 2  # it has three promises, and then disappears
        for _ in range(20):
            await cluster.round()
            cluster.gossip()
            replacement = cluster.segment("i", _GROUP)
            if await cluster.describe() == ["a b c d e i"]:
                break
        assert replacement is not None
        assert (replacement.state, replacement.promised) == ("ok", 2)

    _with_cluster(scenario, _NINE)


def test_without_three_voters_nothing_changes_unless_the_loss_is_accepted() -> None:
    async def scenario(cluster: Cluster) -> None:
        _down(cluster, "c", "d", "e", "f")
        for _ in range(20):
            await cluster.round()
        assert await cluster.describe() == ["a b c d e f"]
        await cluster.metadata.change(rules.set_loss_accepted, "main", _GROUP, True)
        for _ in range(80):
            await cluster.round()
            cluster.gossip()
        (group,) = await cluster.groups()
        assert len(group.voters) == 6 and not group.loss_accepted
        assert {voter.node for voter in group.voters} == set("abhijk")

    _with_cluster(scenario, _SIX | {"h": "az2", "i": "az3", "j": "az2", "k": "az3"})


def test_one_copy_that_is_left_is_enough_when_the_loss_is_accepted() -> None:
    async def scenario(cluster: Cluster) -> None:
        _down(cluster, "b", "c", "d", "e", "f")
        for _ in range(20):
            await cluster.round()
        await cluster.metadata.change(rules.set_loss_accepted, "main", _GROUP, True)
        for _ in range(200):
            await cluster.round()
            cluster.gossip()
        (group,) = await cluster.groups()
        assert {voter.node for voter in group.voters} == set("aghijk")
        assert not group.loss_accepted

    _with_cluster(scenario, _SIX | {"g": "az1", "h": "az2", "i": "az3", "j": "az2", "k": "az3"})


def test_log_on_only_one_of_two_copies_survives_its_brief_outage() -> None:
    async def scenario(cluster: Cluster) -> None:
        _down(cluster, "a")
        cluster.write(cluster.logs[_GROUP].writers[-1])
        assert cluster.logs[_GROUP].acknowledged == 1
        _up(cluster, "a")
        _down(cluster, "c", "d", "e", "f")
        for _ in range(10):
            await cluster.round()
        await cluster.metadata.change(
            rules.set_loss_accepted, "main", _GROUP, True
        )  # a and b remain, and only b has the record
        while "+" not in (await cluster.describe())[0].split()[-1]:
            await cluster.round()
        _down(cluster, "b")  # it restarts
        for _ in range(6):
            await cluster.round()
            cluster.gossip()
            await cluster.open(_GROUP)  # finds what was acknowledged, or nothing at all
        _up(cluster, "b")
        await cluster.until_healthy()
        await cluster.open(_GROUP)
        assert cluster.logs[_GROUP].acknowledged >= 1

    _with_cluster(scenario, _SIX | {"h": "az2", "i": "az3", "j": "az2", "k": "az3"})


def test_an_accepted_loss_is_over_once_the_copies_are_back() -> None:
    async def scenario(cluster: Cluster) -> None:
        _down(cluster, "c", "d", "e", "f")
        for _ in range(20):
            await cluster.round()
        await cluster.metadata.change(rules.set_loss_accepted, "main", _GROUP, True)
        _up(cluster, "c", "d", "e", "f")
        await _pass(cluster, 30)
        cluster.gossip()
        assert await cluster.is_healthy()
        for name in "ghij":
            await cluster.add(name, "az1")
        await _pass(cluster, 5)
        # One zone is partitioned with the control plane. The writer and four copies continue without it.
        cluster.hidden_from_control = {NodeId(name) for name in "cdef"}
        writer = cluster.logs[_GROUP].writers[-1]
        cluster.hidden_from[writer.epoch] = {NodeId(name) for name in "abghij"}
        before = cluster.logs[_GROUP].acknowledged
        for _ in range(60):
            await cluster.round()
            cluster.write(writer)
            await cluster.check()
        assert cluster.logs[_GROUP].acknowledged > before
        assert await cluster.describe() == ["a b c d e f"]

    _with_cluster(scenario, _SIX)


def test_an_unconfirmed_segment_is_not_recreated_while_lost_ones_are_refilled() -> None:
    async def scenario(cluster: Cluster) -> None:
        _down(cluster, "d", "e")  # so a b c f acknowledge
        cluster.write(cluster.logs[_GROUP].writers[-1])
        assert cluster.logs[_GROUP].acknowledged > 0
        _wipe(cluster, "a", "b", "f")
        _up(cluster, "d", "e")
        _down(cluster, "f")
        for _ in range(6):
            await cluster.round()
        _up(cluster, "f")
        for _ in range(20):
            await cluster.round()
            await cluster.check()

    _with_cluster(scenario, _SIX, unheard="f")


def test_a_new_voter_does_not_complete_a_commit_that_a_newer_writer_has_annulled() -> None:
    async def scenario(cluster: Cluster) -> None:
        log = cluster.logs[_GROUP]
        (old,) = log.writers
        cluster.hidden_from = {old.epoch: set("def"), old.epoch + 1: set("abc")}
        cluster.write(old)
        opening = await cluster.begin_opening(_GROUP)
        opening.promised.append(cluster.segment("a", _GROUP))
        cluster.hidden_from[opening.epoch] = set("bc")
        await cluster.metadata.change(rules.set_draining, NodeId("f"), True)
        await cluster.round()
        await cluster.create_missing()
        old.learn(cluster.segment("g", _GROUP).members)
        cluster.write(old)
        cluster.continue_opening(opening)
        assert log.opened == opening.epoch
        while await cluster.describe() != ["a b c d e g"]:
            await cluster.round()
            cluster.gossip()
        old.learn(cluster.segment("b", _GROUP).members)
        await cluster.check()

    _with_cluster(scenario, _SIX | {"g": "az3"})


def test_a_replacement_votes_only_once_it_has_promised_every_epoch_that_was_granted() -> None:
    async def scenario(cluster: Cluster) -> None:
        set_membership = cluster.set_membership

        async def granting_an_epoch(volume, group, member, nodes, promised, *rest):
            if promised == 1:  # the change is being finished
                await cluster.metadata.change(rules.grant_epoch, "main", "another")
            return await set_membership(volume, group, member, nodes, promised, *rest)

        cluster.set_membership = granting_an_epoch
        await cluster.metadata.change(rules.set_draining, NodeId("f"), True)
        while await cluster.describe() != ["a b c d e g"]:
            await cluster.round()
            cluster.gossip()
        assert cluster.segment("g", _GROUP).promised == 2

    _with_cluster(scenario, _SIX | {"g": "az3"})


# Random scenarios


class RandomScenario:
    """A random sequence of events. Each scenario has its own probabilities."""

    def __init__(self, cluster: Cluster, rng: random.Random, *, changes_copies: bool = False) -> None:
        self._cluster = cluster
        self._rng = rng
        likely = {
            "round": 20,
            "write": 20,
            "gossip": 5,
            "up": 5,
            "down": 2,
            "wipe": 1,
            "break": 1,
            "drain": 2,
            "undrain": 2,
            "begin_opening": 2,
            "continue_opening": 2,
            "late": 2,
            "restart": 1,
            "two_at_once": 3,
            "hide_some": 8,
            "hide_from_control": 2,
        }
        self._weights = {what: weight * rng.choice([0, 1, 1, 3]) for what, weight in likely.items()}
        self._weights["round"] = max(5, self._weights["round"])
        if changes_copies:
            self._weights |= {"round": 30, "gossip": 10, "up": 10, "set_copies": 2}
        cluster.unreliable = rng.choice([0.0, 0.0, 0.1, 0.3])
        cluster.skipped = rng.choice([0.0, 0.0, 0.5])

    async def advance(self) -> None:
        (what,) = self._rng.choices(list(self._weights), list(self._weights.values()))
        await getattr(self, f"_{what}")(self._rng.choice(sorted(self._cluster.machines)))
        await self._cluster.check()

    async def _round(self, _: NodeId) -> None:
        await self._cluster.round(self._rng.choice([0.5, 0.5, 2.0]))

    async def _write(self, _: NodeId) -> None:
        for log in self._cluster.logs.values():
            for writer in log.writers[-3:]:
                self._cluster.write(writer)

    async def _gossip(self, _: NodeId) -> None:
        self._cluster.gossip(self._rng.choice([0.1, 0.5, 1.0]))

    async def _up(self, node: NodeId) -> None:
        self._cluster.machines[node].up = True

    async def _down(self, node: NodeId) -> None:
        self._cluster.machines[node].up = False

    async def _wipe(self, node: NodeId) -> None:
        if await self._cluster.can_spare(node):
            self._cluster.machines[node].wipe()

    async def _break(self, node: NodeId) -> None:
        if await self._cluster.can_spare(node):
            for segment in self._cluster.machines[node].segments.values():
                segment.failed = True

    async def _set_copies(self, _: NodeId) -> None:
        for node in self._cluster.machines:
            await self._undrain(node)
        await self._cluster.set_copies(self._rng.choice(COPY_CHOICES))

    async def _drain(self, node: NodeId) -> None:
        if self._cluster.copies > 1:
            await self._cluster.metadata.change(rules.set_draining, node, True)

    async def _undrain(self, node: NodeId) -> None:
        if self._cluster.copies > 1:
            await self._cluster.metadata.change(rules.set_draining, node, False)

    async def _begin_opening(self, _: NodeId) -> None:
        group = self._rng.choice(sorted(self._cluster.logs))
        self._hide(self._cluster.logs[group].granted + 1)
        opening = await self._cluster.begin_opening(group)
        self._cluster.openings += [opening] if opening is not None else []

    async def _continue_opening(self, _: NodeId) -> None:
        openings = self._cluster.openings
        if openings:
            self._cluster.continue_opening(openings.pop(self._rng.randrange(len(openings))))

    async def _late(self, _: NodeId) -> None:
        self._cluster.deliver_delayed_request()

    async def _restart(self, _: NodeId) -> None:
        self._cluster.restart_control()

    async def _two_at_once(self, _: NodeId) -> None:
        await self._cluster.two_at_once()

    async def _hide_some(self, _: NodeId) -> None:
        for log in self._cluster.logs.values():
            for writer in log.writers[-3:]:
                self._hide(writer.epoch)

    def _hide(self, epoch: int) -> None:
        """Partition the writer of this epoch from some of the nodes."""
        nodes = sorted(self._cluster.machines)
        self._cluster.hidden_from[epoch] = set(self._rng.sample(nodes, self._rng.choice([0, 1, 2, 3, 4])))

    async def _hide_from_control(self, node: NodeId) -> None:
        self._cluster.hidden_from_control = set() if self._rng.random() < 0.5 else {node}


@pytest.mark.seeds(8)
def test_random_scenarios_lose_nothing_and_end_healthy(seed: int) -> None:
    rng = random.Random(seed)
    groups = rng.choice([1, 1, 2])

    async def work(cluster: Cluster) -> None:
        scenario = RandomScenario(cluster, rng)
        for _ in range(150):
            await scenario.advance()
        for machine in cluster.machines.values():
            machine.up = True
            await cluster.metadata.change(rules.set_draining, machine.node.id, False)
        for name, az in _MORE.items():
            await cluster.add(name, az)  # nodes whose segments have failed may wait for each other
        await cluster.until_healthy()
        assert await cluster.zones() == [{"az1": 2, "az2": 2, "az3": 2}] * groups

    unheard = rng.sample(sorted(_NINE), rng.choice([0, 0, 1, 2]))
    _with_cluster(work, _NINE, groups, seed, unheard)


# The number of copies


@pytest.mark.parametrize(("before", "after"), list(permutations(COPY_CHOICES, 2)))
def test_commits_never_wait_while_the_number_of_copies_changes(before: int, after: int) -> None:
    async def scenario(cluster: Cluster) -> None:
        log = cluster.logs[_GROUP]
        await cluster.set_copies(after)
        for count in range(1, 200):
            await cluster.round()
            for _ in range(3):  # the first records may only teach the writer a new membership
                cluster.write(log.writers[-1])
            assert log.acknowledged == 3 * count
            if min(before, after) > 1:
                assert await cluster.zones() == [{"az1": 2, "az2": 2, "az3": 2}]
            if count % 5 == 0:
                cluster.gossip()
            await cluster.check()
        assert await cluster.is_healthy()
        assert sum(bool(each.segments) for each in cluster.machines.values()) == after

    _with_cluster(scenario, _SIX, copies=before)


def test_a_new_copy_is_abandoned_when_commits_would_wait_for_it() -> None:
    async def scenario(cluster: Cluster) -> None:
        cluster.write(cluster.logs[_GROUP].writers[-1])
        await cluster.set_copies(6)
        await cluster.round()
        assert await cluster.describe() == ["a a+b c c e e"]
        _down(cluster, "e")
        for _ in range(8):  # without gossip, so that B stays empty
            await cluster.round()
        assert (await cluster.describe())[0].startswith("a a c c")

    _with_cluster(scenario, _SIX, copies=3)


@pytest.mark.parametrize("fault", ["cramped", "full"])
@pytest.mark.parametrize(("before", "after", "node"), [(1, 3, "c"), (1, 3, "e"), (1, 6, "f"), (3, 6, "f")])
def test_a_change_without_room_can_be_taken_back(before: int, after: int, node: str, fault: str) -> None:
    async def scenario(cluster: Cluster) -> None:
        cluster.write(cluster.logs[_GROUP].writers[-1])
        setattr(cluster.machines[NodeId(node)], fault, True)
        await cluster.set_copies(after)
        for _ in range(60):
            await cluster.round()
            cluster.gossip()
        assert not await cluster.is_healthy()
        await cluster.set_copies(before)
        await cluster.until_healthy()
        await _pass(cluster, 2)
        assert sum(bool(each.segments) for each in cluster.machines.values()) == before

    _with_cluster(
        scenario, {name: az for name, az in _SIX.items() if after == 6 or name in "ace"}, copies=before
    )


def test_a_repair_without_room_does_not_prevent_fewer_copies() -> None:
    async def scenario(cluster: Cluster) -> None:
        cluster.write(cluster.logs[_GROUP].writers[-1])
        cluster.machines[NodeId("g")].cramped = True
        _down(cluster, "f")
        await _pass(cluster, 10)
        assert await cluster.describe() == ["a b c d e f+g"]
        await cluster.set_copies(3)
        await cluster.until_healthy()

    _with_cluster(scenario, _SIX | {"g": "az3"})


def test_a_copy_is_not_given_up_once_it_is_wanted_again() -> None:
    async def scenario(cluster: Cluster) -> None:
        await cluster.set_copies(3)
        await cluster.round()
        assert (await cluster.groups())[0].handovers
        await cluster.set_copies(6)
        await cluster.round()
        assert await cluster.describe() == ["a b c d e f"]

    _with_cluster(scenario, _SIX)


def test_a_surplus_node_stays_while_its_segment_is_newer_than_the_metadata() -> None:
    async def scenario(cluster: Cluster) -> None:
        newer = replace(cluster.segment("a", _GROUP).members, epoch=9)
        (machine := cluster.machines[NodeId("g")]).create(_GROUP, 5, newer)
        surplus = replace(machine.node, draining=True, surplus=True)
        await cluster.metadata.change(lambda state: replace(state, nodes=(*state.nodes[:-1], surplus)))
        await _pass(cluster, 10)
        assert surplus in cluster.metadata.known.nodes and machine.segments
        machine.wipe()
        await _pass(cluster, 1)
        assert surplus not in cluster.metadata.known.nodes

    _with_cluster(scenario, _SIX | {"g": "az3"})


def test_a_lost_copy_is_given_up_instead_of_being_repaired() -> None:
    async def scenario(cluster: Cluster) -> None:
        _down(cluster, "a", "d")
        await _pass(cluster, 10)
        await cluster.set_copies(3)
        await cluster.until_healthy()
        assert await cluster.describe() == ["b b c c f f"]

    _with_cluster(scenario, _SIX)


def test_three_copies_never_put_a_write_quorum_into_one_zone() -> None:
    async def scenario(cluster: Cluster) -> None:
        _down(cluster, "e", "f")
        await _pass(cluster, 30)
        assert await cluster.describe() == ["a a c c e e"]
        _up(cluster, "f")
        await cluster.until_healthy()
        assert await cluster.describe() == ["a a c c f f"]

    _with_cluster(scenario, _SIX, copies=3)


@pytest.mark.seeds(8)
def test_random_changes_of_copies_lose_nothing_and_end_healthy(seed: int) -> None:
    rng = random.Random(seed)

    async def work(cluster: Cluster) -> None:
        scenario = RandomScenario(cluster, rng, changes_copies=True)
        for _ in range(300):
            await scenario.advance()
        for machine in cluster.machines.values():
            machine.up = True
        await cluster.set_copies(rng.choice([3, 6]))
        for node in cluster.machines:
            await cluster.metadata.change(rules.set_draining, node, False)
        for name, az in _MORE.items():
            await cluster.add(name, az)
        await cluster.until_healthy()
        assert await cluster.zones() == [{"az1": 2, "az2": 2, "az3": 2}]

    _with_cluster(work, _NINE, seed=seed, copies=rng.choice(COPY_CHOICES))
