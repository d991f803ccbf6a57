"""Three machines, set up with the README's commands and nothing else, as a cluster for the chaos tests."""

import json
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import Any, Final

from clients.deployment.access import control_address
from clients.deployment.control_client import ControlClient
from clients.deployment.log_reading import log_decrypter
from cluster.engine import EngineName
from runtime.data_directory import DataDirectory
from runtime.network.addresses import host_and_port
from tests.harness import joining
from tests.harness.chaos.base_cluster import BaseCluster, health_problems
from tests.harness.chaos.machine import Exit
from tests.harness.chaos.setup import is_complete
from tests.harness.disks import DiskLimits
from tests.harness.hosts import Host, hosts, keep_logs
from tests.harness.waiting import wait_until

_MACHINES: Final = 3


class ThreeMachines(BaseCluster):
    """A deployment on three hosts, with one zone, one instance and one control plane on each."""

    SETTING = "Three machines with TLS and etcd, each in a network namespace of its own"
    TARGET = "chaos-machines"

    def __init__(
        self,
        undoing: ExitStack,
        engine: EngineName,
        up: Sequence[str] = (),
        encrypted: bool = False,
        *,
        disk: DiskLimits | None = None,
        memory_bytes: int = 0,
    ) -> None:
        """`up`: more options for the first machine. Each machine gets such a `disk`, and this much memory."""
        super().__init__(engine, "", [], [])
        self.hosts = undoing.enter_context(hosts(_MACHINES, disk=disk, memory_bytes=memory_bytes))
        self._path = self.hosts[0].home.parent
        self._up = up
        self._key = ("--master-key-file", str(self._path / "master.key")) if encrypted else ()
        self._sql: dict[str, tuple[str, int]] = {}
        self._lock = threading.Lock()
        self._kept_down = dict.fromkeys(self.hosts, 0)
        self._starts: list[threading.Thread] = []
        self._last_status: dict[str, Any] = {}
        undoing.callback(self._stop)

    # Setting up

    def start(self) -> None:
        self.create_deployment()
        for host in self.hosts[1:]:
            self.join(host)
        self.until_grown()

    def create_deployment(self) -> None:
        first = self.hosts[0]
        self.password = joining.create_deployment(first, "--engine", self.engine, *self._up, *self._key)
        self._learn_addresses(first.status())

    def join(self, host: Host) -> None:
        joining.join(self.hosts[0], host, f"az{self.hosts.index(host) + 1}", *self._key)

    def until_grown(self, *timeout_s: float) -> None:
        """Wait until each machine has its zone's copies, an instance and a control plane."""

        def grown() -> dict[str, Any] | None:
            status = self.status()
            return status if status is not None and _is_grown(status) else None

        status = wait_until(grown, "three machines with a zone and a control plane each", *timeout_s)
        assert status is not None
        self._learn_addresses(status)
        wait_until(lambda: is_complete(self), "a complete cluster", *timeout_s)

    def _learn_addresses(self, status: dict[str, Any]) -> None:
        self.instances = [each["id"] for each in status["instances"]]
        self._sql |= {each["id"]: host_and_port(each["sql_address"]) for each in status["instances"]}
        port = host_and_port(status["endpoint"])[1]
        self._sql |= {host.name: (host.address, port) for host in self.hosts}

    # Status

    def writer_candidates(self) -> list[str]:
        """The cluster endpoint of each machine, as in the line that `sixfold status` prints."""
        return [host.name for host in self.hosts]

    def sql_address(self, instance: str) -> tuple[str, int]:
        return self._sql[instance]

    def control(self) -> ControlClient:
        return ControlClient(control_address(self.hosts[0].folder))

    def status(self) -> dict[str, Any] | None:
        status = super().status()
        self._last_status = status or self._last_status
        if status is not None:  # a change of the number of copies adds or removes nodes
            self.nodes = [each["id"] for each in status["nodes"]]
        return status

    def leader(self) -> Host:
        """The machine whose control plane leads; the last one known if none answers."""
        self.status()
        return self._host_called(self._last_status["metadata"]["leader"])

    def first_leader_after(self, time_s: float) -> float:
        """When a control plane began to lead, by the logs. Both times are those of time.time()."""
        times = (
            datetime.fromisoformat(each["timestamp"]).timestamp() for each in self.events("control.leads")
        )
        return min(each for each in times if each > time_s)

    def instance_on(self, host: Host) -> str:
        return next(each for each in self.instances if self._sql[each][0] == host.address)

    def writers_host(self) -> Host:
        address = self._sql[self.writer()][0]
        return next(host for host in self.hosts if host.address == address)

    def bring_writer_to(self, host: Host, seconds: float) -> bool:
        wanted = self.instance_on(host)
        if self.writer() != wanted:
            self._ask(lambda client: client.fail_over(wanted))
        return self.until(lambda: self.writer() == wanted and is_complete(self), seconds)

    def _host_called(self, machine: str) -> Host:
        address = next(each["host"] for each in self._last_status["machines"] if each["name"] == machine)
        return next(host for host in self.hosts if host.address == address)

    def exits(self) -> list[Exit]:
        """From the machines' logs. A deposed control plane ends on purpose, and so does an instance without a lease."""
        since_boot_s = time.monotonic() - time.time()
        return [
            Exit(
                datetime.fromisoformat(each["timestamp"]).timestamp() + since_boot_s,
                each["id"],
                0,
                each["how"],
            )
            for each in self.events("process.crashed")
            if each["id"] not in ("control", *self.instances)
        ]

    def events(self, name: str) -> list[dict[str, Any]]:
        files = self._path.glob("*/.sixfold/*/log/*.log")
        return [json.loads(line) for file in files for line in _lines(file, f'"{name}"')]

    def bugs(self) -> list[str]:
        """Tracebacks are encrypted in an encrypted deployment, whose machines share one data key."""
        found: set[str] = set()
        decrypt = log_decrypter(DataDirectory(self.hosts[0].folder), found.add)
        for file in (*self._path.glob("**/log/*.log"), *self._path.glob("**/*.stderr")):
            if b"Traceback (most recent call last)" in decrypt(file.read_bytes()):
                found.add(f"a traceback in {file.relative_to(self._path)}")
        return sorted(found)

    def keep_logs(self, logs: Path) -> None:
        keep_logs(self._path, logs)

    # Faults

    @contextmanager
    def down(self, victims: Sequence[Host]) -> Iterator[None]:
        """They are killed at once. After the block `sixfold up` runs there, as after a reboot; nobody waits for it."""
        with self._lock:
            for host in victims:
                self._kept_down[host] += 1
                host.pause()
            for host in victims:
                host.kill()
        yield
        with self._lock:
            for host in victims:
                self._kept_down[host] -= 1
                if not self._kept_down[host]:
                    self._boot(host)

    def _boot(self, host: Host) -> None:
        def up() -> None:
            with suppress(subprocess.TimeoutExpired):
                done = host.run("up", "--detach")
                with (host.home / "up.stderr").open("a") as file:
                    file.write(f"{time.strftime('%X')}: exit status {done.returncode}\n{done.stderr}")

        self._starts.append(thread := threading.Thread(target=up, daemon=True))
        thread.start()
        wait_until(lambda: host.pids() or not thread.is_alive(), f"a process on {host.name}", interval_s=0.02)

    def _stop(self) -> None:
        for host in self.hosts:
            host.kill()
        for thread in self._starts:
            thread.join()


def _is_grown(status: dict[str, Any]) -> bool:
    machines = status["machines"]
    return (
        len(machines) == len(status["instances"]) == _MACHINES
        and len(status["metadata"]["members"]) == _MACHINES
        and len(status["nodes"]) == (status.get("copies") or 6)
        and all(each["runs_control"] and each["loss_costs"] == "nothing" for each in machines)
        and not any(each["stands_in_for"] or each["instances_to_move"] for each in machines)
        and all(each["state"] == "ok" for each in status["instances"])
        and not health_problems(status)
    )


def _lines(file: Path, word: str) -> list[str]:
    return [line for line in file.read_text(errors="replace").splitlines() if word in line]
