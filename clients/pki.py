"""Requests certificates from the control plane, and keeps a TLS directory current.

proto/trust.proto documents the requests.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import asdict
from typing import Final

from clients.service import Service
from proto import trust_pb2 as pb
from runtime.clock import until_tick
from runtime.logs import get_logger
from runtime.loops import ErrorLog, cancel_and_wait, run_loop
from runtime.rpc.transport import Transport
from runtime.tls.directory import CERTIFICATE_FILE, RELOAD_S, Policy, Tls, write_atomically, write_policy
from volume.errors import VolumeError

events = get_logger("tls")

TRUST: Final = Service(pb.DESCRIPTOR)

CONTROL_FILE: Final = "control"
"""The file with the control plane's address, in a TLS directory that no machine's agent keeps current."""

RENEW_S: Final = 3600.0
_RETRY_S: Final = 10.0


def policy_message(policy: Policy) -> pb.Policy:
    return pb.Policy(**asdict(policy))


def policy_from(message: pb.Policy) -> Policy:
    return Policy(message.accepts_plain, tuple(message.removed), tuple(message.hosts))


async def certify_engine(
    transport: Transport, control: str, instance: str, hosts: list[str], certificate_request: str
) -> str:
    request = pb.CertifyEngineRequest(instance=instance, hosts=hosts, certificate_request=certificate_request)
    return (await TRUST.ask(transport, control, request, pb.RenewReply)).certificate


async def keep_renewed(transport: Transport, tls: Tls, control: str) -> None:
    """Renew the certificate until cancelled. The control plane decides when a renewal is due."""
    path = tls.folder / CERTIFICATE_FILE

    async def renew() -> None:
        request = pb.RenewRequest(certificate=path.read_text())
        if renewed := (await TRUST.ask(transport, control, request, pb.RenewReply)).certificate:
            write_atomically(path, renewed)
            events.info("tls.renewed")

    await _repeat(renew, RENEW_S, _RETRY_S)


def with_tls_renewal(
    main: Callable[[asyncio.Event], Awaitable[int]], tls: Tls | None
) -> Callable[[asyncio.Event], Awaitable[int]]:
    """Wrap a service so that it also renews a TLS directory that `sixfold security certificate` has created."""
    if tls is None or not (tls.folder / CONTROL_FILE).exists():
        return main
    control = (tls.folder / CONTROL_FILE).read_text().strip()

    async def both(stopping: asyncio.Event) -> int:
        from runtime.rpc.socket_transport import SocketTransport  # the command line imports it only on demand

        transport = SocketTransport(tls)

        async def follow_policy() -> None:
            message = await TRUST.ask(transport, control, pb.GetPolicyRequest(), pb.Policy)
            write_policy(tls.folder, policy_from(message))

        controller = asyncio.gather(
            keep_renewed(transport, tls, control), _repeat(follow_policy, RELOAD_S, RELOAD_S)
        )
        try:
            return await main(stopping)
        finally:
            await cancel_and_wait(controller)
            await transport.close()

    return both


async def _repeat(step: Callable[[], Awaitable[None]], interval_s: float, retry_s: float) -> None:
    errors = ErrorLog("tls.not_current", VolumeError, OSError)
    await run_loop(step, lambda: until_tick(retry_s if errors.reason else interval_s), errors=errors)
