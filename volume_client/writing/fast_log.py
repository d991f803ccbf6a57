"""The volume's side of the writer's fast path (db_instance/volume_io/fast_commit.py): lends it the log's end,
and records its commits."""

from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from runtime.logs import get_logger
from runtime.rpc.transport import Stream
from volume.commit_stamps import make_stamp, next_stamp, period_of
from volume.errors import Internal
from volume.ids import Epoch, GroupId, Lsn, PageNumber, VolumeId, page_base
from volume.redo_record import STAMP_PAGES_MAX
from volume_client.lifetime import Lifetime
from volume_client.opening import OpenResult
from volume_client.page_cache import PageCache, Version
from volume_client.writing.frames import Frame
from volume_client.writing.log_writer import LogWriter
from volume_client.writing.node_client import NodeClient
from volume_client.writing.redo import Redo
from volume_client.writing.send_queue import Batch
from volume_client.writing.thrifty_quorum import ThriftyQuorum

events = get_logger("volume_client.writing.fast_log")

QUICK_COMMIT_S: Final = 0.02
"""With slower commits, runs would block the event loop for too long. A busy machine needs up to half of this, mostly to wait
for a CPU, and would need more on the general path."""


class LogEnd(NamedTuple):
    """The position at which the next commit continues the log of one group."""

    volume: VolumeId
    epoch: Epoch
    group: GroupId
    next_lsn: Lsn
    last_lsn: Lsn
    """The group's last record."""
    vdl: Lsn
    stamp: int
    stamp_offset_us: int
    """A commit's stamp is the wall clock plus this offset, but at least the previous stamp, which is initially `stamp`."""
    size_pages: int
    page_base: int = 0
    """A record stores its page number minus this offset."""
    follows_other_groups: bool = False
    """True if a commit in flight changes another group. This group's nodes cannot show that it is durable, so the run
    sends one commit, and leaves the answer to Python."""


class LogGrant(NamedTuple):
    """What a run of the fast path may use: the end of one group's log, and the streams to four of its nodes."""

    end: LogEnd
    clients: Sequence[NodeClient]
    streams: Sequence[Stream]
    """The streams of the four clients. A commit is durable when all of them have acknowledged it."""
    hedge_s: float
    blocking_s: float
    """How long the event loop's other work waits for a commit in flight."""
    deferred: Sequence[Stream] = ()
    """The streams of the other two nodes, if nothing waits for their replies. Those are then read after the run."""


class LogReport(NamedTuple):
    """The commits of a run, one frame each. All of them are durable, except possibly the last."""

    frames: bytes
    frame_sizes: Sequence[int]
    commit_times: Sequence[float]
    """The latencies of the durable commits."""
    vdl: Lsn
    last_lsn: Lsn
    stamp: int
    pages: Sequence[tuple[PageNumber, Lsn, bytes]]
    """The newest version of each page that the commits have changed."""
    scls: Sequence[Lsn]
    """The highest SCL that each stream has acknowledged, or 0."""
    waited_s: float
    """How long ago the last commit was sent, if it is not durable."""
    beats: Sequence[int]
    """The last heartbeat that each stream has confirmed, or 0."""


class FastLog:
    """Grants the end of the log to the fast path, and applies each run's report to the writer's state."""

    def __init__(
        self,
        opened: OpenResult,
        log: LogWriter,
        redo: Redo,
        quorum: ThriftyQuorum,
        cache: PageCache,
        lifetime: Lifetime,
        on_committed: Callable[[Iterable[PageNumber]], object],
        grow_soon: Callable[[int], int],
    ) -> None:
        self.grow_soon = grow_soon
        self.version_of = cache.get
        self._opened = opened
        self._log = log
        self._redo = redo
        self._quorum = quorum
        self._cache = cache
        self._lifetime = lifetime
        self._on_committed = on_committed

    @property
    def is_open(self) -> bool:
        """False if `grant` would refuse any group."""
        is_quick = self._log.mean_commit_s < QUICK_COMMIT_S
        return is_quick and self._quorum.is_thrifty and not self._lifetime.ended.done()

    def group_of(self, page: int) -> GroupId:
        return GroupId((page - 1) // self._opened.layout.pages_per_group)

    def grant(self, group: GroupId) -> LogGrant | None:
        clients = self._quorum.chosen(group)
        for client in clients:
            client.send_deferred()  # another group may have chosen other nodes
        streams = [stream for client in clients if (stream := client.free_stream(group)) is not None]
        if not self.is_open or not clients or len(streams) < len(clients):
            return None
        layout, clock, frontier = self._opened.layout, self._opened.commit_clock, self._log.frontier
        is_settled = frontier.vdl == frontier.last_sent
        stamp = next_stamp(self._redo.last_stamp, int(1e6 * clock.now()))
        end = LogEnd(
            layout.volume,
            layout.epoch,
            group,
            self._log.next_lsn,
            frontier.sent_end(group),
            frontier.vdl,
            stamp,
            make_stamp(period_of(stamp), 0) + int(1e6 * clock.correction_s),
            min(len(frontier.groups) * layout.pages_per_group, STAMP_PAGES_MAX),
            page_base(group, layout.pages_per_group),
            follows_other_groups=not is_settled and frontier.waits_outside(group),
        )
        others = self._quorum.deferred(group) if is_settled else ()
        deferred = [stream for client in others if (stream := client.deferred_stream())]
        return LogGrant(end, clients, streams, self._quorum.hedge_s, self._quorum.hedge_s / 2, deferred)

    def book(self, grant: LogGrant, report: LogReport) -> None:
        group = grant.end.group
        if report.frames:
            self._redo.last_stamp = report.stamp
            for page, lsn, data in report.pages:
                self._cache.commit(page, Version(lsn, data))
            self._on_committed([page for page, _, _ in report.pages])
            cut = sum(report.frame_sizes[: len(report.commit_times)])
            parts = (report.vdl, report.frames[:cut]), (report.last_lsn, report.frames[cut:])
            batch = Batch([Frame(group, lsn, data) for lsn, data in parts if data])
            self._log.on_sent(batch.frames, report.frame_sizes, report.commit_times, report.waited_s)
            for client in grant.clients:
                client.on_sent(batch)
            self._quorum.defer(batch, grant.clients)
        for client, scl, beat in zip(grant.clients, report.scls, report.beats, strict=True):
            if scl:
                client.on_acknowledged(group, scl)
            if beat:
                client.on_plain_confirmation(beat)

    def abandon(self, error: Exception) -> None:
        """Fail the volume after a run without a report. The run may have used LSNs, so the volume must be reopened."""
        events.error("volume.bug", exc_info=error)
        self._lifetime.end(Internal(f"the fast path failed: {type(error).__name__}: {error}"))
