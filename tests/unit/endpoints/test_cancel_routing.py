"""Cancel requests are recognised however they are fragmented, and guesses keep the readers balanced."""

import struct

import pytest

from cluster.routing.endpoint import Target
from endpoints.cancel_routing import UNEVEN_MAX, Session, StartupParser, prefer_awaited

_TLS = struct.pack("!II", 8, 80877103)
_GSS = struct.pack("!II", 8, 80877104)
_CANCEL = struct.pack("!IIII", 16, 80877102, 7, 1234)
_HELLO = b"\x16\x03\x01" + bytes(20)


@pytest.mark.parametrize("piece", [1, 5, 1000])
@pytest.mark.parametrize(
    ("passed", "cancel", "is_encrypted"),
    [
        (b"", _CANCEL, False),
        (_GSS + _TLS, _CANCEL, False),
        (b"", struct.pack("!III32x", 44, 80877102, 7), False),
        (struct.pack("!II", 24, 196608) + _CANCEL, b"", False),
        (struct.pack("!II", 1 << 30, 80877102), b"", False),
        (_TLS + _HELLO, b"", True),
        (_HELLO, b"", True),
    ],
    ids=["plain", "encryption declined", "long key", "login", "absurd size", "TLS", "direct TLS"],
)
def test_only_a_cancel_request_is_held_back(
    passed: bytes, cancel: bytes, is_encrypted: bool, piece: int
) -> None:
    opening, sent, found = StartupParser(), passed + cancel, b""
    for at in range(0, len(sent), piece):
        data = sent[at : at + piece]
        found += data if opening.is_over else opening.receive(data)
    assert (found, opening.cancel_request, opening.hides_cancel_requests) == (passed, cancel, is_encrypted)


@pytest.mark.parametrize(
    ("sessions", "first"),
    [
        ([Session("db2", 1), Session("db3", 2)], "db3"),
        ([Session("db3", 0.001)], "db2"),
        ([Session("db3", 1)] * UNEVEN_MAX, "db2"),
        ([Session("db4", 1)], "db2"),
    ],
    ids=["longest wait", "quick query", "too uneven", "instance that is left out"],
)
def test_the_guess(sessions: list[Session], first: str) -> None:
    targets = [Target(id, "", writes=False, serves=True) for id in ("db2", "db3")]
    assert prefer_awaited(targets, sessions)[0].id == first
