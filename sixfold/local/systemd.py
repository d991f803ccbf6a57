"""The systemd unit of a data directory, and the notifications about its start and its shutdown."""

import os
import socket
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from cluster.errors import CommandFailed
from runtime.loops import NO_DEADLINE_S

UNITS: Final = Path("/etc/systemd/system")
HEADER: Final = "# Written by `sixfold service`. Use `systemctl edit` for your own settings.\n"

_UNIT: Final = """\
[Unit]
Description=Sixfold
Wants=network-online.target
After=network-online.target
RequiresMountsFor={data_dir}
# Retry without a limit, because the machine's address may appear late.
StartLimitIntervalSec=0

[Service]
Type=notify
User={user}
WorkingDirectory=-~
ExecStart={command}
Restart=on-failure
RestartSec=5
# `sixfold up` has its own timeouts, and stops the other processes in order.
TimeoutStartSec=infinity
TimeoutStopSec=90
KillMode=mixed
# Sixfold restarts a process that the kernel kills for lack of memory.
OOMPolicy=continue
LimitNOFILE=65536:524288
# A writer raises its priority during crash recovery.
LimitNICE=-10
# Capacity limits need a cgroup that the user can write.
Delegate=yes

[Install]
WantedBy=multi-user.target
"""


def unit_text(program: Sequence[str], data_dir: Path, user: str) -> str:
    """Return the unit that runs `program up` for an existing deployment. Raises CommandFailed."""
    arguments = [*program[1:], "up", "--existing", "--dir", str(data_dir)]
    # systemd expands variables in arguments, but not in the path of the program.
    words = [program[0], *(each.replace("$", "$$") for each in arguments)]
    command = " ".join(map(_quoted, words))
    return HEADER + _UNIT.format(data_dir=_quoted(str(data_dir)), user=user, command=command)


def _quoted(word: str) -> str:
    if not word.isprintable() or "\\" in word or '"' in word:
        raise CommandFailed(
            f"a unit cannot name {word!r}: choose a path without control characters, backslashes and double quotes"
        )
    return '"' + word.replace("%", "%%") + '"'


def take_notify_socket() -> str:
    """Return systemd's notification socket, or "" outside a unit. Child processes do not inherit it."""
    return os.environ.pop("NOTIFY_SOCKET", "")


def notify_ready(address: str) -> None:
    _notify(address, b"READY=1")


def extend_stop_timeout(address: str) -> None:
    """Keep systemd from killing a long shutdown. `sixfold up` itself kills a process that makes no progress."""
    _notify(address, b"EXTEND_TIMEOUT_USEC=%d" % (NO_DEADLINE_S * 1e6))


def _notify(address: str, message: bytes) -> None:
    """Notify systemd as sd_notify(3) does. If that fails, the deployment keeps running."""
    if address:
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.sendto(message, "\0" + address[1:] if address.startswith("@") else address)
