"""Finds the user who owns one end of a TCP connection on this machine.

sock_diag(7) looks the socket up by its addresses. Without it, /proc must list all sockets. That blocks the event loop
for so long that a burst of connecting clients times out and retries.
"""

import ipaddress
import socket
import struct
from contextlib import nullcontext, suppress
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

from runtime.network.addresses import address_at, host_and_port

_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_NLM_F_REQUEST: Final = 1
_ANY: Final = 0xFFFFFFFF
"""All states, and no cookie."""

_REQUEST: Final = struct.Struct("=IHH8x BB2xI 4s16s16s4xII")
"""struct nlmsghdr, and struct inet_diag_req_v2."""

_REPLY: Final = struct.Struct("=4xH10x xB2x48x12xII")
"""The type of struct nlmsghdr; state, user id and inode of struct inet_diag_msg."""

_ESTABLISHED: Final = 1
_SYN_RECEIVED: Final = 3
_TRIES: Final = 3
"""The listing in /proc may skip a line while other sockets open and close."""

_kept: Final[list[socket.socket]] = []
"""The netlink socket of `keep_user_namespace`, if the process has called that."""


class _Socket(NamedTuple):
    """What the kernel reports about a socket. A closed one has no inode, and appears to belong to root."""

    state: int
    user_id: int
    inode: int


def owner_of(own: str, peer: str) -> int | None:
    """Return the user ID of the socket with these two addresses (HOST:PORT), or None unless it is open and connected."""
    found = _find(own, peer)
    return found.user_id if found and found.state == _ESTABLISHED and found.inode else None


def owner_of_server(server: str, client: str) -> int | None:
    """Like `owner_of`, but a connection that the server has not accepted yet belongs to the listener's owner."""
    # A listener resets its waiting connections when it closes. So if this one waits afterwards, it is this listener's.
    listener = _find(server, "[::]:0" if server.startswith("[") else "0.0.0.0:0")
    found = _find(server, client)
    if found is None or found.state not in (_ESTABLISHED, _SYN_RECEIVED):
        return None
    owned = found if found.inode else listener
    return owned.user_id if owned else None


def _find(own: str, peer: str) -> _Socket | None:
    return _look_up(own, peer) if _has_sock_diag() else _search_proc(own, peer)


def keep_user_namespace() -> None:
    """Keep reporting the user IDs of the current user namespace after this process has entered another one.

    There, root and all other users would appear as `nobody`. The kernel answers in the namespace that opened the socket.
    """
    with suppress(OSError):
        _kept.append(_open_netlink())


def _open_netlink() -> socket.socket:
    return socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG)


@cache
def _has_sock_diag() -> bool:
    """Probe for sock_diag with a known socket. A kernel without it returns the same error as for an unknown socket."""
    with suppress(OSError), socket.create_server(("127.0.0.1", 0)) as known:
        return _look_up(address_at(*known.getsockname()), "127.0.0.1:1") is not None
    return False


def _look_up(own: str, peer: str) -> _Socket | None:
    """Query sock_diag. If there is no such connection, the kernel reports the socket that listens at `own`, if any."""
    (own_host, own_port), (peer_host, peer_port) = host_and_port(own), host_and_port(peer)
    source, target = ipaddress.ip_address(own_host), ipaddress.ip_address(peer_host)
    request = _REQUEST.pack(
        _REQUEST.size,
        _SOCK_DIAG_BY_FAMILY,
        _NLM_F_REQUEST,
        socket.AF_INET6 if source.version == 6 else socket.AF_INET,
        socket.IPPROTO_TCP,
        _ANY,
        struct.pack("!HH", own_port, peer_port),
        source.packed,
        target.packed,
        _ANY,
        _ANY,
    )
    with suppress(OSError), nullcontext(_kept[0]) if _kept else _open_netlink() as kernel:
        kernel.send(request)
        reply, (sender, _) = kernel.recvfrom(4096, socket.MSG_DONTWAIT)  # the kernel answers within `send`
        if sender == 0 and len(reply) >= _REPLY.size:
            kind, *fields = _REPLY.unpack_from(reply)
            return _Socket(*fields) if kind == _SOCK_DIAG_BY_FAMILY else None
    return None


def _search_proc(own: str, peer: str) -> _Socket | None:
    for _ in range(_TRIES):
        for table, is_v6 in (("tcp", False), ("tcp6", True)):
            ends = f"{_as_listed(own, is_v6)} {_as_listed(peer, is_v6)} "
            with suppress(OSError), Path("/proc/net", table).open() as lines:
                for fields in (line.split() for line in lines if ends in line):
                    return _Socket(int(fields[3], 16), int(fields[7]), int(fields[9]))
    return None


def _as_listed(address: str, is_v6: bool) -> str:
    host, port = host_and_port(address)
    packed = ipaddress.ip_address(host).packed
    if is_v6 and len(packed) == 4:
        packed = bytes(10) + b"\xff\xff" + packed
    return "".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", packed)) + f":{port:04X}"
