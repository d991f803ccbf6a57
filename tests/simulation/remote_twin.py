"""The Python twin of native/instance/remote_reads.c and native/instance/remote_reports.c: reads in flight to storage nodes, without threads."""

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Final

from db_instance.mount import protocol
from db_instance.volume_io.remote_reads import REPORT_S, Outcome, Report, Route
from proto import storage_pb2 as pb
from runtime.rpc.storage_messages import pages_of
from volume.errors import VolumeError

SMALL_READ_PAGES: Final = 16
_CONNECTION_READS_MAX: Final = 64
_UNREPORTED_PAGES_MAX: Final = 8192
_REPORT_PAGES: Final = 2048
_STRIPE_PAGES: Final = 16_384
_SCANS: Final = 16
_SCAN_BLOCKS_MAX: Final = 32
_SCAN_CONTINUATIONS: Final = 2


@dataclass(eq=False)
class TwinConnection:
    """A connection to a storage node."""

    node: str
    send: Callable[[bytes], object]
    is_closed: bool = False
    is_stalled: bool = False


@dataclass(eq=False)
class _Read:
    """A READ. Each of its places is a block's content, or the page to fetch."""

    request: bytes
    places: list[bytes | int]
    numbers: list[int]
    route: Route
    connection: TwinConnection
    sent_s: float
    extended_s: float = -inf

    @property
    def deadline_s(self) -> float:
        return (
            max(self.sent_s, self.extended_s)
            + self.route.hedge_s
            + len(self.numbers) * self.route.hedge_s_per_page
        )


class RemoteTwin:
    """The reads of one mount."""

    def __init__(
        self,
        answer: Callable[[bytes], object],
        now: Callable[[], float],
        set_timer: Callable[[float], object],
    ) -> None:
        """`set_timer` gets the time at which a report is due, or infinity."""
        self._answer, self._now, self._set_timer = answer, now, set_timer
        self._sent: dict[int, _Read] = {}
        self._ended: list[tuple[_Read, Outcome, float, list]] = []
        self._scans = [(0, 0, 0)] * _SCANS
        self._last_id = self._unreported_pages = 0
        self._due_s = inf

    # For a run

    def has_room(self, blocks: int) -> bool:
        return self._unreported_pages + blocks <= _UNREPORTED_PAGES_MAX

    def continues_scan(self, ino: int, blocks: range) -> bool:
        *end, continued = self._scans[ino % _SCANS]
        continued = continued + 1 if end == [ino, blocks.start] and len(blocks) <= _SCAN_BLOCKS_MAX else 0
        self._scans[ino % _SCANS] = ino, blocks.stop, continued
        return continued >= _SCAN_CONTINUATIONS

    def send(self, request: bytes, places: list[bytes | int], route: Route) -> bool:
        numbers = [each - route.page_base for each in places if isinstance(each, int)]
        count, stripe = len(route.connections), numbers[0] // _STRIPE_PAGES
        in_turn = (route.connections[(stripe + at) % count] for at in range(count))
        if (connection := next(filter(self._is_usable, in_turn), None)) is None:
            return False
        self._last_id += 1
        read = self._sent[self._last_id] = _Read(request, places, numbers, route, connection, self._now())
        self._unreported_pages += len(places)
        self._report_by(read.sent_s if self._unreported_pages > _REPORT_PAGES else read.deadline_s)
        asked = pb.ReadPagesRequest(
            id=self._last_id,
            group=route.group,
            read_lsn=route.read_lsn,
            required_scl=route.required,
            page=numbers,
        )
        connection.send(route.common_fields + asked.SerializeToString())
        return True

    def _is_usable(self, connection: TwinConnection) -> bool:
        in_flight = sum(read.connection is connection for read in self._sent.values())
        return not connection.is_closed and not connection.is_stalled and in_flight < _CONNECTION_READS_MAX

    # A connection's thread

    def on_reply(self, connection: TwinConnection, message: bytes) -> None:
        reply = pb.ReadPagesReply.FromString(message)
        connection.is_stalled &= not reply.id
        if (read := self._sent.get(reply.id)) is None or read.connection is not connection:
            return
        for id, later in self._sent.items():
            are_large = min(len(read.numbers), len(later.numbers)) > SMALL_READ_PAGES
            if id > reply.id and are_large and later.connection is connection:
                later.extended_s = self._now()
        try:
            versions = [] if reply.error else pages_of(reply, read.numbers).unpack(read.numbers)
        except VolumeError:
            versions = []
        if versions:
            fetched = iter(versions)
            content = b"".join(next(fetched)[1] if isinstance(each, int) else each for each in read.places)
            self._answer(
                protocol.answer_header(protocol.decode_header(read.request).unique, len(content)) + content
            )
        self._end(reply.id, Outcome.ANSWERED if versions else Outcome.FAILED, versions)

    def on_closed(self, connection: TwinConnection) -> None:
        connection.is_closed = True
        for id in [id for id, read in self._sent.items() if read.connection is connection]:
            self._end(id, Outcome.FAILED, [])

    def _end(self, id: int, outcome: Outcome, versions: list) -> None:
        read = self._sent.pop(id)
        self._ended.append((read, outcome, self._now() - read.sent_s, versions))
        self._report_by(self._now() + (REPORT_S if versions else 0))

    # Reports

    def _report_by(self, due_s: float) -> None:
        if due_s < self._due_s:
            self._due_s = due_s
            self._set_timer(due_s)

    def request_report(self) -> None:
        self._report_by(self._now())

    def collect(self, *, cancel: bool) -> Report:
        for id, read in list(self._sent.items()):
            if cancel or read.deadline_s <= self._now():
                read.connection.is_stalled |= not cancel
                self._end(id, Outcome.CANCELLED if cancel else Outcome.LATE, [])
        ended, self._ended = self._ended, []
        self._due_s = min((read.deadline_s for read in self._sent.values()), default=inf)
        self._set_timer(self._due_s)
        self._unreported_pages = sum(len(read.places) for read in self._sent.values())
        read_lsn = min((read.route.read_lsn for read, *_, versions in ended if versions), default=2**64 - 1)
        report = Report([], [], [], [], [], [], read_lsn)
        for each in ended:
            _add_to(report, *each)
        return report


def _add_to(report: Report, read: _Read, outcome: Outcome, seconds: float, versions: list) -> None:
    node, pages = read.connection.node, [read.route.page_base + number for number in read.numbers]
    if outcome != Outcome.ANSWERED:
        report.returned.append((node, seconds, len(pages), outcome, read.request))
        return
    _, offset, size = protocol.READ.unpack_from(read.request, protocol.HEADER_BYTES)
    report.answered.append(
        (node, seconds, len(pages), (protocol.decode_header(read.request).node, offset, size))
    )
    lsns, contents = map(list, zip(*versions, strict=True))
    if len(pages) > SMALL_READ_PAGES:
        report.large.append((pages, lsns, memoryview(b"".join(contents))))
    else:
        report.pages.extend(pages)
        report.lsns.extend(lsns)
        report.contents.extend(contents)
