"""Relays on loopback that delay all bytes, as the distance between regions does. They can be cut."""

import asyncio
import threading
from collections.abc import Mapping
from contextlib import closing, suppress


class DelayRelay:
    """A thread that relays TCP connections with a delay. `ports` maps each listening port to its target port."""

    def __init__(self, ports: Mapping[int, int], one_way_s: float) -> None:
        self.is_cut = False
        """While this is set, bytes vanish without an error. A connection that has lost some ends afterwards."""
        self._one_way_s = one_way_s
        self._ports = ports
        self._ends = threading.Event()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._serve()), daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._ends.set()
        self._thread.join()

    async def _serve(self) -> None:
        servers = [await asyncio.start_server(self._join, "127.0.0.1", port) for port in self._ports]
        await asyncio.to_thread(self._ends.wait)
        for each in servers:
            each.close()

    async def _join(self, near: asyncio.StreamReader, to_near: asyncio.StreamWriter) -> None:
        with closing(to_near), suppress(OSError, asyncio.CancelledError):
            await asyncio.sleep(2 * self._one_way_s)  # TCP's handshake
            port = self._ports[to_near.get_extra_info("sockname")[1]]
            far, to_far = await asyncio.open_connection("127.0.0.1", port)
            await asyncio.gather(self._pass_on(near, to_far), self._pass_on(far, to_near))

    async def _pass_on(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        def deliver(data: bytes) -> None:
            if not sink.is_closing():
                sink.write(data)

        with closing(sink):
            with suppress(OSError):
                while (data := await source.read(1 << 18)) and not self.is_cut:
                    asyncio.get_running_loop().call_later(self._one_way_s, deliver, data)
            await asyncio.sleep(self._one_way_s + 0.001)
            while self.is_cut:
                await asyncio.sleep(0.05)
