"""Detects another deployment at the address of one of our machines, and claims the address."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from clients.services import MACHINES
from proto import machines_pb2 as pb
from runtime.network.addresses import host_and_port
from runtime.rpc.socket_transport import SocketTransport
from runtime.rpc.tls_by_token import ca_at
from runtime.tls.directory import Tls, ca_hash, cas_in
from volume.errors import VolumeError

_PROBE_S: Final = 2.0


async def claim_addresses(tls: Tls, addresses: Iterable[str]) -> set[str]:
    """Probe these control ports concurrently. Returns the hosts at which another deployment responds."""
    return set(await asyncio.gather(*(_claim(tls, each) for each in addresses))) - {""}


async def _claim(tls: Tls, address: str) -> str:
    try:
        async with asyncio.timeout(_PROBE_S):
            theirs = ca_hash(await ca_at(address))
    except (VolumeError, TimeoutError):
        return ""
    if theirs in map(ca_hash, cas_in(tls.authority)):
        return ""
    # With a token that has no secret, we accept that server's certificate, but reveal no credentials.
    transport = SocketTransport(token=f".{theirs}")
    try:
        with suppress(VolumeError):  # the caller repeats its claims
            await MACHINES.ask(transport, address, pb.ClaimAddressRequest(), pb.ClaimAddressReply, _PROBE_S)
    finally:
        await transport.close()
    return host_and_port(address)[0]
