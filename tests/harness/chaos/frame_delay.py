"""Delay: what a host sends is caught at its port of the bridge, and put into the bridge a while later.

The kernel's own delay (netem) is not in every kernel, so it is done here. Meanwhile a filter drops
everything that comes in at the port. A packet socket still sees it, for sockets come before filters. What it
sees goes out again, in order, by a second port of the bridge, which does not learn addresses.
"""

import os
import socket
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

_EVERY_PROTOCOL: Final = 0x0003
_SOL_PACKET: Final = 263
_PACKET_VNET_HDR, _PACKET_IGNORE_OUTGOING = 15, 23
_SO_RCVBUFFORCE: Final = 33
_BUFFER_BYTES: Final = 1 << 24


class FrameDelay:
    """A process (frame_delay.c) that forwards the frames of one bridge port to another `delay_s` later. Needs `cc`."""

    def __init__(self, port: str, way_out: str, delay_s: float) -> None:
        with tempfile.TemporaryDirectory() as build:
            program = Path(build, "frame_delay")
            subprocess.run(["cc", "-O2", "-o", program, Path(__file__).with_suffix(".c")], check=True)
            with _packet_socket(port) as source, _packet_socket(way_out) as target:
                source.setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)
                source.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
                files = source.fileno(), target.fileno()
                words = [str(each) for each in (program, *files, round(1e6 * delay_s))]
                self._process = subprocess.Popen(
                    words, stdin=subprocess.PIPE, pass_fds=files, process_group=0
                )
        with suppress(PermissionError):
            os.setpriority(os.PRIO_PROCESS, self._process.pid, -15)  # a wire does not wait for a core

    def stop(self) -> None:
        """What is still held is lost."""
        self._process.communicate(b"\n")


def _packet_socket(interface: str) -> socket.socket:
    made = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_EVERY_PROTOCOL))
    # Frames carry their checksums and sizes as the kernel left them: unfinished, and said so in a header.
    made.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 1)
    made.bind((interface, _EVERY_PROTOCOL))
    return made
