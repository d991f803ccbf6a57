"""`python -m endpoints`: the process that listens at a cluster's endpoints. It goes on while the control plane is down."""

import argparse
import asyncio
import random
import sys
from collections import Counter
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from clients.control import endpoints_after
from clients.trust import with_upkeep
from endpoints.choice import in_order
from endpoints.relay import RegionRelay, Relay
from runtime import events
from runtime.addresses import address_argument, host_and_port
from runtime.clock import RealClock
from runtime.control_planes import control_argument
from runtime.lifecycle import run
from runtime.socket_transport import SocketTransport
from runtime.tls import Tls, add_tls_option
from runtime.transport import Transport
from volume.endpoint import PRIMARY_REGION, Endpoint, Target
from volume.errors import VolumeError
from volume.ids import MAIN_VOLUME

log = events.get_logger("endpoints")

_AGAIN_S: Final = (0.2, 2.0)
"""The first and the longest pause between two tries to ask the control plane."""

_TRIES: Final = 5


class Endpoints:
    def __init__(self, transport: Transport, control: str) -> None:
        self._transport = transport
        self._control = control
        self._relays: dict[Endpoint, Relay] = {}
        self._targets: list[Target] = []

    def named(self) -> list[Target]:
        """Instances that have DNS names. Those of clones have none."""
        return [each for each in self._targets if each.cluster == MAIN_VOLUME]

    async def run(self) -> None:
        """Listen at the endpoints that the control plane knows, until cancelled."""
        version, delay = 0, _AGAIN_S[0]
        try:
            while True:
                try:
                    found = await endpoints_after(self._transport, self._control, version)
                except VolumeError:
                    await RealClock().sleep(delay * random.uniform(0.5, 1.0))
                    delay = min(2 * delay, _AGAIN_S[1])
                    continue
                version, delay = found.version, _AGAIN_S[0]
                self._targets = found.targets
                await self._listen(found.endpoints)
        finally:
            await self._listen([])

    async def _listen(self, endpoints: list[Endpoint]) -> None:
        """Listen at these endpoints, and no longer at others. Existing connections stay."""
        for gone in self._relays.keys() - set(endpoints):
            await self._relays.pop(gone).close()
        for endpoint in endpoints:
            if endpoint in self._relays:
                continue
            kind = RegionRelay if endpoint.cluster == PRIMARY_REGION else Relay
            relay = kind(endpoint.address, partial(self._choose, endpoint))
            try:
                await (_start_when_free(relay) if kind is RegionRelay else relay.start())
            except OSError as error:
                log.error("endpoint.not_open", endpoint=endpoint.name, reason=str(error))
                continue
            self._relays[endpoint] = relay
            log.info("endpoint.open", endpoint=endpoint.name, address=endpoint.address)

    def _choose(self, endpoint: Endpoint, connections: Counter[str]) -> list[Target]:
        return in_order(endpoint, self._targets, connections)


async def _start_when_free(relay: Relay) -> None:
    """The writer holds the cluster endpoint until its engine has ended."""
    for _ in range(_TRIES):
        with suppress(OSError):
            return await relay.start()
        await asyncio.sleep(_AGAIN_S[0])
    await relay.start()


async def serve(control: str, names: str, stopping: asyncio.Event, tls: Tls | None = None) -> int:
    """`names`: the address where DNS requests are answered; empty if there is none."""
    transport = SocketTransport(tls)
    endpoints = Endpoints(transport, control)
    if names:
        from endpoints.names import NameServer  # large, and only needed in containers

        await asyncio.get_running_loop().create_datagram_endpoint(
            lambda: NameServer(endpoints.named), local_addr=host_and_port(names)
        )
    following = asyncio.create_task(endpoints.run())
    await stopping.wait()
    following.cancel()
    await asyncio.gather(following, return_exceptions=True)
    await transport.close()
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m endpoints", description="A Sixfold cluster's endpoints.")
    parser.add_argument("--id", required=True)
    parser.add_argument("--dir", required=True, type=Path, help="folder of its log")
    parser.add_argument(
        "--control", required=True, type=control_argument, metavar="HOST:PORT", help="the control plane"
    )
    parser.add_argument(
        "--names", type=address_argument, metavar="HOST:PORT", help="answer DNS there, for *.sixfold"
    )
    add_tls_option(parser)
    found = parser.parse_args()
    events.configure(found.dir / "log" / f"{found.id}.log")
    return run(
        with_upkeep(lambda stopping: serve(found.control, found.names or "", stopping, found.tls), found.tls)
    )


if __name__ == "__main__":
    sys.exit(main())
