"""Tracks the messages between a client and its server, to know when nothing is in flight. Pure.

A *request* ends with Query, Sync or FunctionCall. The server ends each response with ReadyForQuery.
"""

from collections import deque
from collections.abc import Mapping
from typing import Final

from endpoints.gateway.postgres.messages import (
    HEAD,
    WHOLE_BYTES_MAX,
    BadMessage,
    check_length,
    field,
    passes,
    skip,
    stops_at,
    whole_messages,
)
from endpoints.gateway.postgres.prepared import PARSE_SETTINGS, original_error
from endpoints.gateway.postgres.sql_hints import SqlHints

_QUERY, _SYNC, _CALL, _PARSE, _BIND, _TERMINATE = b"QSFPBX"
_READY, _ERROR, _PARSED, _COPY_IN, _PARAMETER = b"ZE1GS"
IDLE, IN_TRANSACTION, FAILED = b"ITE"
_EXTENDED: Final = b"BCDEH"
_COPYING: Final = b"dcf"
_KINDS: Final = b"QSFPX" + _EXTENDED + _COPYING

_OF_SERVER: Final = stops_at(b"ZE1GS")
_OF_CLIENT: Final = passes(_EXTENDED)
_WITH_BINDS: Final = passes(b"CDEH")
_COPY_DATA: Final = passes(b"d")
_unpack: Final = HEAD.unpack_from

_PREPARED_MAX: Final = 4096

SHUTDOWNS: Final = (b"57P01", b"57P02")
TOO_LARGE: Final = b"?"
"""Stands for an unnamed statement that was not kept."""


class ProtocolState:
    """The protocol state of one session, derived from the messages in both directions."""

    def __init__(self) -> None:
        self.hints: Final = SqlHints()
        self.status = IDLE
        self.waiting = 0
        """The number of requests without a complete response."""
        self.is_open = False
        """Whether extended protocol messages were sent without their Sync yet."""
        self.client_left = self.server_left = 0
        """The remaining bytes of a large message that is being streamed."""
        self.unnamed = b""
        """The Parse message of the server's unnamed statement."""
        self.settings: Mapping[str, str] = {}
        """The session's PARSE_SETTINGS."""
        self.prepared: dict[bytes, Mapping[str, str]] = {}
        """The `settings` of each statement that was prepared since the caller cleared this, by name."""
        self.is_finished = False
        """Whether the client or the server has deliberately terminated the session."""
        self.lacks_sequences = False
        """Whether the server lacks the values that currval returned on earlier servers."""
        self.fatal_error = b""
        """An error that must not be forwarded as it is, because the session cannot continue on
        this server.
        """
        self.has_placeholders = False
        """The server has placeholders for stale prepared statements (prepared.py)."""
        self.placeholder_error = 0
        """The size of the next message if it is a placeholder's error. The caller replaces the message, and resets this."""
        self._answered = 0
        self._parses: deque[tuple[int, bytes, bytes | None]] = deque()
        """Unconfirmed Parse messages: the number of the request, the name, and the message if it is the unnamed
        statement's.
        """
        self._parsed: set[bytes] = set()
        """The names that the current request has prepared."""
        self._last_request = _QUERY
        self._streams_text = self._streams_alone = False
        self._stops = _OF_CLIENT

    @property
    def is_quiet(self) -> bool:
        return not (self.waiting or self.is_open or self.client_left or self.server_left)

    @property
    def is_idle(self) -> bool:
        return self.status == IDLE and self.is_quiet

    @property
    def is_in_mid_request(self) -> bool:
        """Whether earlier messages are in flight. During COPY and in pipelines, libpq holds back part of a
        message until it has more to send.
        """
        return not self._streams_alone if self.client_left else bool(self.waiting or self.is_open)

    def sent(self, data: bytes) -> int:
        """Return how many of the client's bytes to forward now. The caller passes the rest again. Raises
        BadMessage.
        """
        at, size = self.client_left, len(data)
        if at and self._streams_text:
            self.hints.read(data[:at])
        while at < size:
            stop = skip(data, at, self._stops)
            if stop != at:
                at, self.is_open = stop, True
            if size - at < 5:
                break
            kind, length = _unpack(data, at)
            if kind == _SYNC and length == 4:
                self.waiting += 1
                self.is_open, self._last_request = False, kind
                at += 5
                continue
            _check(kind, length)
            if size - at <= length <= WHOLE_BYTES_MAX:
                break
            at = self._on_sent(kind, data, at, at + 1 + length)
        self.client_left = at - size if at > size else 0
        return at - self.client_left

    def _on_sent(self, kind: int, data: bytes, at: int, end: int) -> int:
        """Track one client message, and return the offset at which parsing continues."""
        if end > len(data):
            self._streams_text = kind in (_QUERY, _PARSE)
            self._streams_alone = not (self.waiting or self.is_open)
        if kind in (_QUERY, _CALL, _SYNC):
            self.waiting += 1
            self.is_open, self._last_request = False, kind
            if kind == _QUERY:
                self._forget_unnamed()
                self._read(data[at + 5 : end])
        elif kind == _PARSE:
            self.is_open = True
            kept = TOO_LARGE if end - at > WHOLE_BYTES_MAX + 1 else data[at:end]
            name, _, text = data[at + 5 : end].partition(b"\0")
            self._parses.append((self._answered + self.waiting, name[:63], None if name else kept))
            self._read(text)
        elif kind in _COPYING:
            return skip(data, end, _COPY_DATA)
        elif kind == _TERMINATE:
            self.is_finished = True
        else:
            self.is_open = True
            if kind == _BIND and self.hints.names_are_parameters:
                self.hints.read_parameters(data[at:end])
        return end

    def _read(self, text: bytes) -> None:
        self.hints.read(text)
        if self.hints.names_are_parameters:
            self._stops = _WITH_BINDS

    def _forget_unnamed(self) -> None:
        self.unnamed = b""
        if self._parses:
            self._parses = deque((request, name, None) for request, name, _ in self._parses)

    def received(self, data: bytes) -> int:
        """Return how many of the server's bytes to forward now. The caller passes the rest again, unless
        `fatal_error` is set.
        """
        at, size = self.server_left, len(data)
        while at < size:
            at = skip(data, at, _OF_SERVER)
            if size - at < 5:
                break
            kind, length = _unpack(data, at)
            if length >= size - at:
                at += 1 + length if length > WHOLE_BYTES_MAX else 0
                break
            if kind == _READY:
                self.status = data[at + 5]
                self._answered += 1
                if self.waiting:
                    self.waiting -= 1
                if self._parses:
                    self._drop_failed_parses()
                if self._parsed or self.hints.prepared:
                    self._note_prepared()
            elif not self._on_received(kind, data[at : at + 1 + length]):
                break
            at += 1 + length
        self.server_left = at - size if at > size else 0
        return at - self.server_left

    def _on_received(self, kind: int, whole: bytes) -> bool:
        """Track one server message, and return whether to forward it."""
        if kind == _PARSED and self._parses:
            _, name, unnamed = self._parses.popleft()
            self.unnamed = unnamed or self.unnamed
            if len(self._parsed) < _PREPARED_MAX or not name:
                self._parsed.add(name)
        elif kind == _PARAMETER:
            self.note_parameter(whole)
        elif kind == _COPY_IN and self._last_request == _SYNC and self.waiting:
            self.waiting, self.is_open = self.waiting - 1, True  # a server ignores Sync during COPY
        elif kind == _ERROR:
            severity = field(whole, b"V")
            is_loss = severity == b"PANIC" or (severity == b"FATAL" and field(whole, b"C") in SHUTDOWNS)
            if is_loss or (self.lacks_sequences and misses_sequence(whole)):
                self.fatal_error = whole
                return False
            if self.has_placeholders and original_error(whole):
                self.placeholder_error = len(whole)
                return False
            self.is_finished |= severity == b"FATAL"
        return True

    def note_parameter(self, whole: bytes) -> None:
        """Track a ParameterStatus message."""
        name, value, *_ = whole[HEAD.size :].decode(errors="replace").split("\0")
        if name in PARSE_SETTINGS:
            self.settings = {**self.settings, name: value}

    def _note_prepared(self) -> None:
        """Call this at the end of a request, because the server reports changed settings only then."""
        for name in self._parsed | self.hints.prepared:
            self.prepared[name] = self.settings
            if len(self.prepared) > _PREPARED_MAX:  # the oldest named statement is most likely closed
                del self.prepared[next(filter(None, self.prepared))]
        self._parsed.clear()
        self.hints.prepared.clear()

    def _drop_failed_parses(self) -> None:
        while self._parses and self._parses[0][0] < self._answered:
            if self._parses.popleft()[2]:
                self.unnamed = b""


def misses_sequence(error: bytes) -> bool:
    return field(error, b"C") == b"55000" and field(error, b"R") in (b"currval_oid", b"lastval")


def _check(kind: int, length: int) -> None:
    if kind not in _KINDS:
        raise BadMessage(f"invalid frontend message type {kind}")
    check_length(length)


def needs_server(unsent: bytes) -> bool:
    """Return whether the first message is ready to be forwarded. Raises BadMessage."""
    if len(unsent) < HEAD.size:
        return False
    kind, length = _unpack(unsent)
    _check(kind, length)
    return not len(unsent) <= length <= WHOLE_BYTES_MAX


def replaces_unnamed(unsent: bytes) -> bool:
    """Return whether the first message drops the unnamed statement."""
    return unsent[:1] == b"Q" or (unsent[:1] == b"P" and unsent[HEAD.size : HEAD.size + 1] == b"\0")


def is_one_request(unsent: bytes) -> bool:
    """Return whether the bytes are exactly one complete request. Raises BadMessage."""
    found = list(whole_messages(unsent))
    ends = [each[0] in (_QUERY, _SYNC, _CALL) for each in found]
    return sum(map(len, found)) == len(unsent) and ends.count(True) == 1 and ends[-1]
