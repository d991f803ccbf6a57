"""A cluster whose processes the test runs itself, as Compose does: each on its own host, restarted when it exits."""

import secrets
import shutil
import tempfile
import threading
from abc import abstractmethod
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from clients.deployment.control_client import ControlClient
from cluster.engine import EngineName
from tests.harness.chaos.base_cluster import BaseCluster
from tests.harness.chaos.machine import Exit, Machine
from tests.harness.chaos.network import Network

CONTROL: Final = "control"
CONTROL_PORT, NODE_PORT, INSTANCE_PORT, SQL_PORT, METRICS_PORT = 5450, 5451, 5460, 5440, 5470
_POLL_S: Final = 0.1


class Processes(BaseCluster):
    """A cluster of supervised processes. The `undoing` stack removes all of it, so a run may stop at any point."""

    def __init__(
        self,
        prefix: str,
        undoing: ExitStack,
        engine: EngineName,
        nodes: dict[str, str],
        instances: dict[str, str],
        other: str,
    ) -> None:
        """`nodes`, `instances`: with their zones. `other`: one more process."""
        super().__init__(engine, secrets.token_hex(16), list(nodes), list(instances))
        self.path = Path(tempfile.mkdtemp(prefix=f"{prefix}-"))
        undoing.callback(shutil.rmtree, self.path, ignore_errors=True)
        self.password_file = self.path / "password"
        self.password_file.write_text(self.password)
        zones = {**nodes, CONTROL: "", **instances, other: "az1"}
        self.network = Network(prefix, list(zones), undoing)
        self.machines = {name: self._machine(name, zone) for name, zone in zones.items()}
        self._undoing = undoing
        self._stopping = threading.Event()
        self._supervisor = threading.Thread(target=self._supervise_all, daemon=True)

    @abstractmethod
    def command(self, name: str, zone: str) -> list[str]:
        """The process's package and options, without --id and --dir."""

    def _machine(self, name: str, zone: str) -> Machine:
        folder = self.path / name
        folder.mkdir()
        words = [*self.command(name, zone), "--id", name, "--dir", str(folder)]
        return Machine(name, zone, self.network.namespace(name), folder, words)

    def start(self) -> None:
        self._undoing.callback(self._stop)
        self._supervisor.start()

    def _supervise_all(self) -> None:
        while not self._stopping.wait(_POLL_S):
            for machine in self.machines.values():
                machine.supervise()

    def _stop(self) -> None:
        self._stopping.set()
        if self._supervisor.ident is not None:
            self._supervisor.join()
        for machine in self.machines.values():
            machine.stop()

    def at(self, name: str, port: int) -> str:
        return f"{self.network.address(name)}:{port}"

    def members(self, nodes: dict[str, str], instances: dict[str, str]) -> list[str]:
        """The control plane's options that name them."""
        words = []
        for node, az in nodes.items():
            words += ["--node", f"{node},{az},{self.at(node, NODE_PORT)}"]
        for each, az in instances.items():
            words += ["--instance", f"{each},{az},{self.at(each, INSTANCE_PORT)},{self.at(each, SQL_PORT)}"]
        return words

    def sql_address(self, instance: str) -> tuple[str, int]:
        return str(self.network.address(instance)), SQL_PORT

    def control(self) -> ControlClient:
        return ControlClient(self.at(CONTROL, CONTROL_PORT))

    def keep_logs(self, logs: Path) -> None:
        for name, machine in self.machines.items():
            (logs / name).mkdir(parents=True, exist_ok=True)
            for file in (machine.stderr, *(machine.folder / "log").glob("*")):
                if file.exists():
                    shutil.copy(file, logs / name / file.name)

    def exits(self) -> list[Exit]:
        machines = self.machines.values()
        return [each for m in machines for each in m.exits if each.status not in m.expected_exits]
