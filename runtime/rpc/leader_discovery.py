"""Finds the leader among several control planes.

The address of a control plane may always be a list, `a:5450,b:5450,c:5450`, or the absolute path of a file with such a
list. A request is sent once, to one address: the caller decides whether to retry.
"""

import argparse
import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

from runtime.network.addresses import address_argument, host_and_port
from volume.errors import DeadlineExceeded, NotTrusted, PeerUnavailable, VolumeError

ADDRESS_METHOD: Final = "/sixfold.runtime.Streams/WhoAnswers"
"""The RPC method that returns a server's address. A standby control plane relays connections, so the leader answers."""

_TIMEOUT_S: Final = 1.0
"""While a request is in flight, the leader is probed at this interval. If it does not respond, the others are asked."""

Call = Callable[[str, str, bytes, float], Awaitable[bytes]]
"""Sends one request. The arguments are a single address, the method, the request and the timeout."""


def names_several(control: str) -> bool:
    return "," in control or control.startswith("/")


def addresses_in(control: str) -> list[str]:
    """Return the addresses of the control planes. Raises PeerUnavailable if the list is unreadable or malformed."""
    try:
        text = Path(control).read_text() if control.startswith("/") else control
        found = text.replace(",", " ").split()
        for each in found or [text]:
            host_and_port(each)
    except (OSError, ValueError) as error:
        raise PeerUnavailable(f"find the control planes in {control}: {error}") from None
    return found


def control_argument(text: str) -> str:
    """Validate a control plane address for argparse. A file need not exist yet."""
    if text.startswith("/"):
        return text
    if not (found := text.replace(",", " ").split()):
        raise argparse.ArgumentTypeError(f"{text!r} is not HOST:PORT")
    return ",".join(map(address_argument, found))


class LeaderClient:
    """A client for a set of control planes, which sends each request to the current leader."""

    def __init__(self, control: str, call: Call) -> None:
        self._control = control
        self._call = call
        self._leader = ""

    async def call(self, method: str, request: bytes, timeout_s: float) -> bytes:
        addresses = addresses_in(self._control)
        if len(addresses) == 1:
            return await self._call(addresses[0], method, request, timeout_s)
        try:
            async with asyncio.timeout(timeout_s):
                if not (self._leader and await self._is_alive(self._leader, _TIMEOUT_S / 2)):
                    self._leader = await self._find(addresses, timeout_s)
                return await self._ask_leader(self._leader, method, request, timeout_s)
        except TimeoutError:
            raise DeadlineExceeded(f"{method}: no answer in time") from None

    async def _ask_leader(self, leader: str, method: str, request: bytes, timeout_s: float) -> bytes:
        asking = asyncio.ensure_future(self._call(leader, method, request, timeout_s))
        watching = asyncio.ensure_future(self._until_replaced(leader))
        try:
            await asyncio.wait([asking, watching], return_when=asyncio.FIRST_COMPLETED)
            if not asking.done():
                raise PeerUnavailable(f"{method}: the control plane at {leader} does not lead any more")
            return asking.result()
        finally:
            asking.cancel()
            watching.cancel()

    async def _until_replaced(self, leader: str) -> None:
        """Return once another control plane leads. The stream alone would detect a partitioned host
        only after eight seconds."""
        while True:
            await asyncio.sleep(_TIMEOUT_S)
            if await self._is_alive(leader, _TIMEOUT_S):
                continue
            try:
                self._leader = await self._find(addresses_in(self._control), 2 * _TIMEOUT_S)
            except VolumeError:
                continue
            if self._leader != leader:
                return

    async def _is_alive(self, address: str, timeout_s: float) -> bool:
        try:
            await self._leader_via(address, timeout_s)
        except VolumeError:
            return False
        return True

    async def _leader_via(self, address: str, timeout_s: float) -> str:
        try:
            return (await self._call(address, ADDRESS_METHOD, b"", timeout_s)).decode("ascii", "replace")
        except (PeerUnavailable, DeadlineExceeded):
            raise
        except VolumeError:
            return address  # a rejection that the request itself will get, too

    async def _find(self, addresses: list[str], timeout_s: float) -> str:
        """Ask all addresses concurrently for the leader. Raises PeerUnavailable or NotTrusted."""

        async def ask(address: str) -> str | VolumeError:
            try:
                answer = await self._leader_via(address, timeout_s)
            except VolumeError as error:
                return error
            return answer if answer in addresses else address

        asking, reasons = [asyncio.create_task(ask(each)) for each in addresses], []
        try:
            for answered in asyncio.as_completed(asking):
                if isinstance(found := await answered, str):
                    return found
                reasons.append(found)
        finally:
            for task in asking:
                task.cancel()
        for each in reasons:
            if isinstance(each, NotTrusted):
                raise each
        raise PeerUnavailable(f"no control plane leads: {'; '.join(sorted(map(str, reasons)))}")
