"""The volume's side of the writer's fast path (db_instance/fast_path/fast_commit.py): lends it the log's end,
and records its commits."""

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final, NamedTuple

from runtime.logs import get_logger
from runtime.rpc.transport import Stream
from volume.commit_stamps import make_stamp, next_stamp, period_of
from volume.errors import Internal
from volume.ids import Epoch, GroupId, Lsn, PageNumber, VolumeId, page_base
from volume.redo_record import STAMP_PAGES_MAX
from volume_client.lifetime import Lifetime
from volume_client.opening import OpenResult
from volume_client.page_cache import PageCache
from volume_client.writing.frames import Frame
from volume_client.writing.log_writer import LogWriter
from volume_client.writing.node_client import NodeClient
from volume_client.writing.redo import Redo
from volume_client.writing.send_queue import Batch
from volume_client.writing.thrifty_quorum import ThriftyQuorum

events = get_logger("volume_client.writing.fast_log")

QUICK_COMMIT_S: Final = 0.02
"""While commits are slower, the event loop's other work does not wait for them, but ends their run."""

_CHAINS_MAX: Final = 3
"""As in native/instance/commit.c. MySQL's redo log, its binary log and that file's inode may each lie in another group."""


class Chain(NamedTuple):
    """The end of one group's log."""

    group: GroupId
    last_lsn: Lsn
    nodes: int
    """Bit n is set if the grant's stream n gets the group's frames."""
    quorum: int
    """Those of these bits whose nodes must acknowledge."""
    first_page: int
    page_base: int
    """A record stores its page number minus this offset."""
    votes: int
    """Hexadecimal digit n has the votes of stream n in the group. C refuses a `quorum` with fewer than four."""


class LogEnd(NamedTuple):
    """The position at which the next commit continues the log."""

    volume: VolumeId
    epoch: Epoch
    chains: list[Chain]
    """One for each group that the run may change, in ascending order."""
    next_lsn: Lsn
    vdl: Lsn
    stamp: int
    stamp_offset_us: int
    """A commit's stamp is the wall clock plus this offset, but at least the previous stamp, which is initially `stamp`."""
    size_pages: int
    follows_other_groups: bool = False
    """True if a commit in flight changes a group that the next one may leave out. That one's acknowledgements cannot show
    that both are durable, so the run sends one commit, and leaves the answer to Python."""


class LogGrant(NamedTuple):
    """What a run of the fast path may use: the end of the log, and the streams to the chosen nodes of its groups."""

    end: LogEnd
    clients: Sequence[NodeClient]
    streams: Sequence[Stream]
    """The streams of the clients. A commit is durable when the quorum of each of its groups has acknowledged it."""
    hedge_s: float
    blocking_s: float
    """How long the event loop's other work waits for a commit in flight."""
    deferred: Sequence[Stream] = ()
    """The streams of the groups' other nodes, if nothing waits for their replies. Those are then read after the run."""
    compressors: tuple[Callable[[bytes], bytes] | None, ...] = ()
    """For each stream whose log is compressed: the function that does it."""


class ChainReport(NamedTuple):
    """The frames that a run has added to one group's log. Each part has its last LSN, and its bytes if there are any."""

    durable: tuple[Lsn, bytes]
    in_flight: tuple[Lsn, bytes]
    scls: Sequence[Lsn]
    """The highest SCL that each stream has acknowledged, or 0."""


class LogReport(NamedTuple):
    """The commits of a run. All of them are durable, except possibly the last."""

    chains: Sequence[ChainReport]
    commit_sizes: Sequence[int]
    commit_times: Sequence[float]
    """The latencies of the durable commits."""
    last_lsn: Lsn
    stamp: int
    pages: Sequence[tuple[PageNumber, Lsn, bytes]]
    """The newest version of each page that the commits have changed."""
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
        is_throttled: Callable[[], bool],
    ) -> None:
        self.grow_soon = grow_soon
        self._is_throttled = is_throttled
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
        is_busy = self._log.packing.size_bytes or self._is_throttled()
        return self._quorum.is_thrifty and not is_busy and not self._lifetime.ended.done()

    def group_of(self, page: int) -> GroupId:
        return GroupId((page - 1) // self._opened.layout.pages_per_group)

    def grant(self, groups: Collection[GroupId]) -> LogGrant | None:
        ordered = sorted(groups)
        clients = list(dict.fromkeys([client for group in ordered for client in self._quorum.chosen(group)]))
        for client in clients:
            client.send_deferred()  # another group may have chosen other nodes
        streams = [stream for client in clients if (stream := client.free_stream()) is not None]
        chains = [chain for group in ordered[:_CHAINS_MAX] if (chain := self._chain(group, clients))]
        if not self.is_open or len(streams) < len(clients) or len(chains) < len(groups):
            return None
        layout, clock, frontier = self._opened.layout, self._opened.commit_clock, self._log.frontier
        is_settled = frontier.vdl == frontier.last_sent
        stamp = next_stamp(self._redo.last_stamp, int(1e6 * clock.now()))
        end = LogEnd(
            layout.volume,
            layout.epoch,
            chains,
            self._log.next_lsn,
            frontier.vdl,
            stamp,
            make_stamp(period_of(stamp), 0) + int(1e6 * clock.correction_s),
            min(len(frontier.groups) * layout.pages_per_group, STAMP_PAGES_MAX),
            follows_other_groups=not is_settled and any(map(frontier.waits_outside, groups)),
        )
        others = self._quorum.others(ordered, clients) if is_settled else ()
        deferred = [stream for client in others if (stream := client.deferred_stream())]
        blocking_s = self._quorum.hedge_s / 2 if self._log.mean_commit_s < QUICK_COMMIT_S else 0.0
        compressors = tuple([client.compress for client in clients])
        return LogGrant(end, clients, streams, self._quorum.hedge_s, blocking_s, deferred, compressors)

    def _chain(self, group: GroupId, clients: Sequence[NodeClient]) -> Chain | None:
        """Return None unless the group has chosen a write quorum, and all of them accept its frames."""
        chosen, nodes, quorum, votes = self._quorum.chosen(group), 0, 0, 0
        for at, client in enumerate(clients):
            nodes |= client.carries(group) << at
            quorum |= (client in chosen) << at
            votes |= chosen.get(client, 0) << 4 * at
        if not quorum or quorum & ~nodes:
            return None
        end, pages = self._log.frontier.sent_end(group), self._opened.layout.pages_per_group
        return Chain(group, end, nodes, quorum, group * pages + 1, page_base(group, pages), votes)

    def book(self, grant: LogGrant, report: LogReport) -> None:
        if report.commit_sizes:
            self._redo.last_stamp = report.stamp
            for page, lsn, data in report.pages:
                self._cache.commit(page, (lsn, data))
            self._on_committed([page for page, _, _ in report.pages])
            self._book_frames(grant, report)
        for chain, (_, _, scls) in zip(grant.end.chains, report.chains, strict=True):
            for client, scl in zip(grant.clients, scls, strict=True):
                if scl:
                    client.on_acknowledged(chain.group, scl)
        for client, beat in zip(grant.clients, report.beats, strict=True):
            if beat:
                client.on_plain_confirmation(beat)

    def _book_frames(self, grant: LogGrant, report: LogReport) -> None:
        chains = list(zip(grant.end.chains, report.chains, strict=True))
        durable = [Frame(chain.group, lsn, data) for chain, ((lsn, data), _, _) in chains if data]
        in_flight = [Frame(chain.group, lsn, data) for chain, (_, (lsn, data), _) in chains if data]
        self._log.on_sent(
            (durable, in_flight), report.commit_sizes, report.commit_times, report.waited_s, report.stamp
        )
        batch = Batch(durable + in_flight)
        for client in grant.clients:
            client.on_sent(batch)
        self._quorum.defer(batch, grant.clients)

    def abandon(self, error: Exception) -> None:
        """Fail the volume after a run without a report. The run may have used LSNs, so the volume must be reopened."""
        events.error("volume.bug", exc_info=error)
        self._lifetime.end(Internal(f"the fast path failed: {type(error).__name__}: {error}"))
