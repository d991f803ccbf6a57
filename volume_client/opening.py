"""Opens a volume for writing. Crash recovery, failover and a normal start are the same procedure.

    1  the control plane grants an epoch
    2  in each group, at least three of six segments promise the epoch, durably, and then report their log tails
    3  the end of the volume is computed from the tails (volume/recovery.py)
    4  four of six segments of each group make the new timeline durable, which annuls all log above this end
    5  four of six segments hold their group's log up to this end; segments that lack log fetch it from their peers

After three promises, an older writer gets at most three acknowledgements. It is fenced: none of its commits becomes
durable after step 2. Commits that became durable earlier are on four segments, so at least one of the three tails has
them.

No segment receives the new VDL before step 5 is complete. Until then, the end of the log may exist on only one segment.
If this writer crashes before that, the next recovery may find an earlier end.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final, TypeVar

from runtime.clock import Clock
from runtime.logs import get_logger
from volume.errors import QuorumLost, StaleEpoch, StaleMembership, VolumeError
from volume.ids import LSN_ZERO, GroupId, Lsn
from volume.quorum import COPIES, READ_QUORUM, WRITE_QUORUM
from volume.quorum_set import Member, QuorumSet
from volume.recovery import RecoveryResult, SegmentTail, recover
from volume_client.control_client import VolumeControl, VolumeLayout
from volume_client.segment_calls import SegmentCalls, TimelineInstalled
from volume_client.writing.commit_clock import CommitClock

T = TypeVar("T")
events = get_logger("volume_client.opening")

_STRAGGLERS_S: Final = 0.3
"""How long to wait for the remaining segments after a quorum has responded, so that the writer starts with more copies."""

_GROUPS_AT_ONCE: Final = 256
"""Each batch of groups has its own deadline, so a volume with thousands of groups can still be opened."""

_PHASE_S: Final = 6.0
_COMPLETION_S: Final = 20.0
_COMPLETION_POLL_S: Final = 0.02


@dataclass(frozen=True, slots=True)
class OpenResult:
    """The outcome of opening a volume: the state from which the new writer starts."""

    layout: VolumeLayout
    recovered: RecoveryResult
    scl: dict[GroupId, dict[str, Lsn]]
    """The SCL of each segment that has installed the timeline, by group and node."""
    leases_expiry_s: float
    """When the leases of all older writers expire, by our monotonic clock."""
    commit_clock: CommitClock

    async def until_leases_expire(self, clock: Clock) -> None:
        """Wait until the leases of all older writers have expired. Until then, no client may see our commits."""
        await clock.sleep(max(0.0, self.leases_expiry_s - clock.monotonic()))


async def open_volume(control: VolumeControl, clock: Clock) -> OpenResult:
    """Obtain a new epoch, fence older writers, and recover the end of the log.

    Raises QuorumLost if too few segments of a group respond, StaleEpoch if another writer is opening the volume, and
    StaleMembership if a group's membership has changed meanwhile (open again).
    """
    commit_clock, asked_s = CommitClock(clock), clock.monotonic()
    layout = await control.open_volume()
    commit_clock.note(layout.clock_s, asked_s)
    began_s = clock.monotonic()
    calls = SegmentCalls(control.transport, layout.volume, layout.epoch)
    expiries_s = [began_s + layout.lease_left_s]

    async def promise(group: GroupId, member: Member) -> SegmentTail | None:
        return await calls.promise(member, group, layout.groups[group].epoch)

    async def install(group: GroupId, member: Member) -> TimelineInstalled:
        reply = await calls.install_timeline(
            member, group, layout.groups[group].epoch, recovered.timeline, recovered.known_vdl
        )
        expiries_s.append(clock.monotonic() + reply.lease_left_s)
        return reply

    promised = await _ask_all_groups(layout, promise, READ_QUORUM, _PHASE_S, _STRAGGLERS_S)
    tails = [tail for found in promised.values() for tail in found.values() if tail is not None]
    recovered = recover(tails, list(layout.groups), layout.epoch)
    installed = await _ask_all_groups(layout, install, WRITE_QUORUM, _PHASE_S, _STRAGGLERS_S)
    leases_expiry_s = max(expiries_s)
    scl = {group: {node: each.scl for node, each in found.items()} for group, found in installed.items()}
    await _complete(layout, recovered, scl, install)
    now_s = clock.monotonic()
    events.info(
        "volume.opened",
        epoch=layout.epoch,
        vdl=recovered.vdl,
        vcl=recovered.vcl,
        took_ms=round(1000 * (now_s - began_s), 1),
        leases_ms=round(1000 * max(0.0, leases_expiry_s - now_s), 1),
    )
    return OpenResult(layout, recovered, scl, leases_expiry_s, commit_clock)


async def _complete(
    layout: VolumeLayout,
    recovered: RecoveryResult,
    scl: dict[GroupId, dict[str, Lsn]],
    install: Callable[[GroupId, Member], Awaitable[TimelineInstalled]],
) -> None:
    """Wait until four slots of each group are complete up to its last record.
    `install` makes a segment fetch missing log."""

    async def complete(group: GroupId, member: Member) -> Lsn:
        reached = scl[group].get(member.node, LSN_ZERO)
        while reached < recovered.group_ends[group]:
            await asyncio.sleep(_COMPLETION_POLL_S)
            reached = (await install(group, member)).scl
        return reached

    answers = await _ask_all_groups(layout, complete, WRITE_QUORUM, _COMPLETION_S, 0.0)
    for group, found in answers.items():
        scl[group] |= found


async def _ask_all_groups(
    layout: VolumeLayout,
    ask: Callable[[GroupId, Member], Awaitable[T]],
    needed: int,
    within_s: float,
    stragglers_s: float,
) -> dict[GroupId, dict[str, T]]:
    groups = list(layout.groups.items())
    found: list[dict[str, T]] = []
    for at in range(0, len(groups), _GROUPS_AT_ONCE):
        found += await asyncio.gather(
            *(
                _ask_group(group, quorum, ask, needed, within_s, stragglers_s)
                for group, quorum in groups[at : at + _GROUPS_AT_ONCE]
            )
        )
    return dict(zip(layout.groups, found, strict=True))


async def _ask_group(
    group: GroupId,
    quorum: QuorumSet,
    ask: Callable[[GroupId, Member], Awaitable[T]],
    needed: int,
    within_s: float,
    stragglers_s: float,
) -> dict[str, T]:
    """Ask all members concurrently, and return their responses by node.

    Wait until `needed` slots have responded, and then up to `stragglers_s` for the others.
    """
    asked = {asyncio.ensure_future(ask(group, member)): member for member in quorum.members}
    found: dict[str, T] = {}
    waiting = set(asked)
    loop = asyncio.get_running_loop()
    deadline = loop.time() + within_s
    slots = 0
    try:
        while waiting and (left := deadline - loop.time()) > 0:
            done, waiting = await asyncio.wait(waiting, timeout=left, return_when=asyncio.FIRST_COMPLETED)
            for task, member in asked.items():
                if task in done:
                    _take(task, member.node, found)
            slots = quorum.count(found)
            if slots >= needed:
                deadline = min(deadline, loop.time() + stragglers_s)
    finally:
        # Also cancel tasks that are done. Otherwise asyncio logs their errors as never retrieved.
        for task in asked:
            task.cancel()
    if slots < needed:
        raise QuorumLost(
            f"open volume: {slots} of {COPIES} segments of pg{group} were ready in time, {needed} are needed"
        )
    return found


def _take(task: asyncio.Future[T], node: str, found: dict[str, T]) -> None:
    error = task.exception()
    if error is None:
        found[node] = task.result()
    elif isinstance(error, StaleEpoch | StaleMembership) or not isinstance(error, VolumeError):
        raise error
