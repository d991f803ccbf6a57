"""Several hosts on one machine: network namespaces on a bridge, each with a host name and a folder. Needs root.

    with hosts(3) as (a, b, c):
        a.must("up", "--detach", "--listen", a.address, "--az", "az1")
        b.must("machines", "join", a.address, "--az", "az2", env={"SIXFOLD_TOKEN": token})
        ledger = Ledger(partial(connect, [a, b, c], password))

The test runs outside the namespaces, and reaches every host that is not cut off. All hosts use the usual ports.
`hosts(3, disk=CLOUD_DISK, memory_bytes=GIB)` also gives each host a disk (tests/harness/disks.py) and a memory limit.
"""

import ctypes
import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, partial
from pathlib import Path
from typing import Any, Final

import psycopg
import pytest

from sixfold.testing.command_server import CommandServer, RunningCommand
from tests.harness.chaos.network import FROM_HOST, TO_HOST, Network, Undo
from tests.harness.disks import Disk, DiskLimits, disks
from tests.harness.memory_limit import MemoryLimit
from tests.harness.tools import lacks
from tests.harness.waiting import wait_until

SQL_PORT: Final = 5440
DEADLINE_S: Final = 200.0
"""Longer than `sixfold up` waits, which then tells what is missing."""

_ROOT: Final = Path(__file__).parents[2]
_NAMED: Final = ("unshare", "--uts", "sh", "-c", 'echo "$0" >/proc/sys/kernel/hostname; exec "$@"')
_KILL_AT_EOF: Final = (
    'read _; for signal in STOP KILL; do for it; do ip netns pids "$it" | xargs -r kill -$signal; done; done'
)
_CLONE_NEWNET: Final = 0x40000000
_START_A_MACHINE: Final = {("machines", "join"), ("machines", "take-over"), ("regions", "follow")}
"""Like `up`, these start processes, which need the host's name and its own mounts."""

needs_root: Final = pytest.mark.skipif(
    os.geteuid() != 0 or lacks("ip", "tc"),
    reason="needs root and iproute2, for network namespaces",
)

poll_until: Final = partial(wait_until, interval_s=1.0)
"""For a condition that runs a command. More frequent commands would take a core from the deployment."""


@cache
def _command_server(environment: frozenset[tuple[str, str]]) -> CommandServer:
    return CommandServer(dict(environment))


class Host:
    """A simulated machine: a network namespace with a host name and a home directory."""

    def __init__(self, name: str, network: Network, home: Path) -> None:
        self.name = name
        self.address = str(network.address(name))
        self.bridge_address = network.bridge_address
        self.home = home
        """Commands run here."""
        self.folder = home / ".sixfold"
        self.code = _ROOT
        """The source tree of the release that is installed here."""
        self.disk: Disk | None = None
        """The disk of `home`, if it has its own."""
        self.memory: MemoryLimit | None = None
        self._network = network
        self._namespace = network.namespace(name)
        home.mkdir()

    def inside(self, *words: str) -> list[str]:
        """The command line that runs a program on this host."""
        enter = ["ip", "netns", "exec", self._namespace]
        if self.memory:  # `ip` would hide /sys/fs/cgroup, where programs look up their limit
            enter = [*self.memory.prefix(), "nsenter", f"--net=/run/netns/{self._namespace}"]
        return [*enter, *_NAMED, self.name, *words]

    def in_network(self, *words: str) -> list[str]:
        """The command line that runs a program in this host's network, outside its memory limit."""
        return ["nsenter", f"--net=/run/netns/{self._namespace}", *words]

    def sent_bytes(self) -> int:
        """What the host has sent so far, as its port of the bridge has counted it."""
        return int(Path("/sys/class/net", self._namespace, "statistics/rx_bytes").read_text())

    def run(
        self, *arguments: str, stdin: str = "", env: Mapping[str, str] | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Run `sixfold` with these arguments. Under pytest, an ordinary command is a fork of a command server."""
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("SIXFOLD_")}
        inherited["PYTHONPATH"] = str(self.code)
        if inherited.pop("PYTEST_CURRENT_TEST", "") and not self.memory:
            inherited["SIXFOLD_MEMORY_BYTES"] = os.environ.get("SIXFOLD_MEMORY_BYTES", "")
            starts_machine = arguments[0] == "up" or arguments[:2] in _START_A_MACHINE
            if self.code == _ROOT and not (starts_machine or stdin or env):
                return self._fork(_command_server(frozenset(inherited.items())), arguments).result(DEADLINE_S)
        return subprocess.run(
            self.inside(sys.executable, "-m", "sixfold", *arguments),
            cwd=self.home,
            env={**inherited, **(env or {})},
            input=stdin,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
        )

    def _fork(self, server: CommandServer, arguments: Sequence[str]) -> RunningCommand:
        """The fork gets the network of the thread that asks for it. That thread ends, so nothing else runs there."""

        def start() -> RunningCommand:
            with Path("/run/netns", self._namespace).open() as network:
                failed = ctypes.CDLL(None).setns(network.fileno(), _CLONE_NEWNET)
            assert not failed
            return server.start(arguments, self.home)

        with ThreadPoolExecutor(1) as thread:
            return thread.submit(start).result()

    def must(self, *arguments: str, stdin: str = "", env: Mapping[str, str] | None = None) -> str:
        """Run a command that has to succeed. Returns what it prints."""
        done = self.run(*arguments, stdin=stdin, env=env)
        assert done.returncode == 0, f"{self.name}: sixfold {' '.join(arguments)}\n{done.stdout}{done.stderr}"
        return done.stdout

    def status(self) -> dict[str, Any]:
        """Empty if the command prints none."""
        found: dict[str, Any] = json.loads(self.run("status", "--json").stdout or "{}")
        return found

    def pids(self) -> list[int]:
        """All processes on this host."""
        namespace, found = Path("/run/netns", self._namespace).stat(), []
        for link in Path("/proc").glob("[0-9]*/ns/net"):
            with suppress(OSError):  # it has ended
                if os.path.samestat(link.stat(), namespace):
                    found.append(int(link.parts[2]))
        return found

    # Faults

    def kill(self) -> None:
        """kill -9 of all processes at once. The host's kernel closes their connections. `sixfold up` starts them again."""
        self._send(signal.SIGSTOP)
        if self.disk:
            self.disk.resume()  # a process cannot exit while it waits for the disk
        wait_until(
            lambda: not self._send(signal.SIGKILL), f"the end of {self.name}'s processes", interval_s=0.02
        )

    def pause(self) -> None:
        self._send(signal.SIGSTOP)
        self._send(signal.SIGSTOP)  # for those that were forked meanwhile

    def resume(self) -> None:
        self._send(signal.SIGCONT)

    def cut(self) -> Undo:
        """No frame reaches or leaves the host. With `kill` afterwards, it is a loss of power. Returns the undo function."""
        undoing = ExitStack()
        for direction in (TO_HOST, FROM_HOST):
            undoing.callback(self._network.lose(self.name, direction))
        return undoing.close

    def cut_from(self, others: Sequence["Host"]) -> Undo:
        """These hosts and this one do not hear each other; clients reach all. Returns the undo function."""
        undoing = ExitStack()
        undoing.callback(self._network.cut([each.name for each in others], self.name))
        for each in others:
            undoing.callback(self._network.cut([self.name], each.name))
        return undoing.close

    def delay(self, delay_s: float) -> Undo:
        """Everything that the host sends arrives this much later. Returns the undo function."""
        return self._network.delay(self.name, delay_s)

    def _send(self, number: signal.Signals) -> int:
        pids = self.pids()
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, number)
        return len(pids)


@contextmanager
def hosts(
    count: int, logs: Path | None = None, *, disk: DiskLimits | None = None, memory_bytes: int = 0
) -> Iterator[list[Host]]:
    """Hosts called h1, h2 and so on. At the end their processes and folders go; their logs are copied to `logs`."""
    prefix, names = f"hs{secrets.token_hex(2)}", [f"h{number + 1}" for number in range(count)]
    with ExitStack() as undoing:
        path = Path(tempfile.mkdtemp(prefix=f"{prefix}-"))
        undoing.callback(shutil.rmtree, path, ignore_errors=True)
        network = Network(prefix, names, undoing)
        made = [Host(name, network, path / name) for name in names]
        for host in made if memory_bytes else ():
            host.memory = MemoryLimit(network.namespace(host.name), memory_bytes, undoing)
        if disk:
            # If this process is killed, the hosts' processes would keep the disks mounted.
            words = ["sh", "-c", _KILL_AT_EOF, "sh", *map(network.namespace, names)]
            undoing.enter_context(subprocess.Popen(words, stdin=subprocess.PIPE, process_group=0))
            mounted = undoing.enter_context(disks([host.home for host in made], disk))
            for host, its in zip(made, mounted, strict=True):
                host.disk = its
        if logs is not None:
            undoing.callback(keep_logs, path, logs)
        for host in made:
            undoing.callback(host.kill)
        yield made


def keep_logs(path: Path, logs: Path) -> None:
    for file in (*path.glob("**/log/*"), *path.glob("**/*stderr*")):
        if file.is_file():
            copy = logs / str(file.relative_to(path)).replace(".sixfold/", "")
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file, copy)


def connect(
    among: Sequence[Host], password: str, port: int = SQL_PORT, timeout_s: float = 2.0
) -> psycopg.Connection[Any]:
    """Connect to the writer from outside, whichever host has it."""
    return psycopg.connect(
        host=",".join(host.address for host in among),
        port=port,
        user="sixfold",
        dbname="main",
        password=password,
        target_session_attrs="read-write",
        connect_timeout=2,
        tcp_user_timeout=int(1000 * timeout_s),
        keepalives_idle=1,
        keepalives_interval=1,
        autocommit=True,
    )
