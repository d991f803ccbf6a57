"""Sockets for the tests of the C loops of the fast paths.

All input waits in the sockets before a run begins, or a callback of the run adds it. SOCK_SEQPACKET delivers it in the pieces
in which it was sent. So a run is deterministic, and needs neither threads nor timeouts.
"""

import gc
import random
import select
import socket
import tracemalloc
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, suppress
from typing import Final, NamedTuple

from runtime.fast_path import Channel, LoopState
from runtime.rpc.stream_format import END, ERROR, HEAD, MESSAGE, PING

_SEND_BUFFER_BYTES: Final = 200_000
_INVERTED: Final = bytes(reversed(range(256)))


class Link(NamedTuple):
    """The behaviour of a test connection: TLS, socket type and fault."""

    has_tls: bool = False
    kind: int = socket.SOCK_SEQPACKET
    fault: str = ""
    """deaf: sends fail. short: the socket takes only a part. ends, raises, text: what TLS does from its second call on."""

    @classmethod
    def any(cls, rng: random.Random, fault_rate: float) -> "Link":
        if rng.random() >= fault_rate:
            return cls(rng.random() < 0.5, rng.choice([socket.SOCK_SEQPACKET] * 5 + [socket.SOCK_STREAM]))
        fault = rng.choice(["deaf", "short", "ends", "raises", "text"])
        return cls(True, socket.SOCK_STREAM if fault == "short" else socket.SOCK_SEQPACKET, fault)


class Wire:
    """A socket pair. The C loop gets its `channel`."""

    def __init__(self, stack: ExitStack, link: Link, on_call: Callable[[str, bytes], None]) -> None:
        self.near, self.far = map(stack.enter_context, socket.socketpair(socket.AF_UNIX, link.kind))
        for end in (self.near, self.far):
            end.setblocking(False)
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER_BYTES)
        if link.fault == "deaf":
            self.far.shutdown(socket.SHUT_RD)
        self.channel = Channel(self.near.fileno(), *((self._decrypt, self._encrypt) if link.has_tls else ()))
        self._link = link
        self._on_call = on_call
        self._calls = 0

    def feed(self, data: bytes) -> None:
        """The peer sends this."""
        if data:
            assert self.far.send(data.translate(_INVERTED) if self._link.has_tls else data) == len(data)

    def sent(self) -> list[bytes]:
        """What has reached the peer since the last call, decrypted."""
        return [each.translate(_INVERTED) if self._link.has_tls else each for each in drain(self.far)]

    @property
    def is_readable(self) -> bool:
        return bool(select.select([self.near], [], [], 0)[0])

    def _decrypt(self, data: bytes) -> bytes | None:
        plain = self._call("decrypt", data)
        return None if self._link.fault == "ends" and self._calls > 1 else plain

    def _encrypt(self, data: bytes) -> bytes:
        encrypted = self._call("encrypt", data)
        return encrypted + bytes(3 * _SEND_BUFFER_BYTES) if self._link.fault == "short" else encrypted

    def _call(self, name: str, data: bytes) -> bytes:
        self._on_call(name, data)
        self._calls += 1
        if self._calls > 1 and self._link.fault == "raises":
            raise LookupError(name)
        return "text" if self._calls > 1 and self._link.fault == "text" else data.translate(_INVERTED)


class EventLoop:
    """The epoll set of an event loop that reads these connections."""

    def __init__(self, stack: ExitStack, wires: Sequence[Wire]) -> None:
        self._epoll = stack.enter_context(select.epoll())
        self._other = Wire(stack, Link(), print)
        self._wires = [*wires, self._other]
        for wire in self._wires:
            self._epoll.register(wire.near, select.EPOLLIN)
        self.state = LoopState(self._epoll.fileno(), 60_000)

    def add_work(self) -> None:
        self._other.feed(b"work")

    def hears_all(self) -> bool:
        """Is no connection muted?"""
        readable = {wire.near.fileno() for wire in self._wires if wire.is_readable}
        return readable == {fd for fd, events in self._epoll.poll(0) if events & select.EPOLLIN}


def drain(end: socket.socket) -> list[bytes]:
    found = []
    with suppress(BlockingIOError):
        while data := end.recv(1 << 20):
            found.append(data)
    return found


def packet(payload: bytes, kind: int = MESSAGE) -> bytes:
    return HEAD.pack(len(payload), kind) + payload


def messages_in(packets: bytes) -> list[bytes]:
    found = []
    while packets:
        size, kind = HEAD.unpack_from(packets)
        assert kind == MESSAGE and HEAD.size + size <= len(packets)
        found.append(packets[HEAD.size : HEAD.size + size])
        packets = packets[HEAD.size + size :]
    return found


def varint(value: int, padding: int = 0) -> bytes:
    digits = [value >> shift & 0x7F for shift in range(0, value.bit_length() or 1, 7)] + [0] * padding
    return bytes(digit | 0x80 for digit in digits[:-1]) + bytes(digits[-1:])


def any_number(rng: random.Random, bits: int) -> int:
    return rng.choice([0, 1, 127, 128, 2**bits - 1, rng.getrandbits(rng.randint(1, bits))])


def damaged(rng: random.Random, data: bytes) -> bytes:
    """With a flipped bit, cut, or with bytes added. The place is often near the beginning, where the headers are."""
    at = rng.randrange(min(len(data), rng.choice([20, 120, len(data)])))
    before, after, noise = data[:at], data[at:], rng.randbytes(rng.randint(1, 2))
    flipped = before + bytes([after[0] ^ 1 << rng.randrange(8)]) + after[1:]
    return rng.choice([flipped, flipped, before, before + noise + after, data + noise])


def odd_packet(rng: random.Random, message: bytes) -> bytes:
    """A damaged packet with this message, or one of another kind."""
    return rng.choice(
        [
            damaged(rng, packet(message)),
            packet(damaged(rng, message)),
            packet(damaged(rng, message)),
            packet(b"", PING) + packet(message),
            packet(message, rng.choice([END, ERROR, PING, 255])),
            HEAD.pack(2**32 - 1, MESSAGE) + message,
            packet(b""),
        ]
    )


def leaked_bytes(run: Callable[[int], object], seeds: Iterable[int]) -> int:
    """How much memory stays allocated when the seeds run a second time."""
    sizes = []
    tracemalloc.start()
    try:
        for _ in range(2):
            for seed in seeds:
                run(seed)
            gc.collect()
            sizes.append(tracemalloc.get_traced_memory()[0])
    finally:
        tracemalloc.stop()
    return sizes[1] - sizes[0]
