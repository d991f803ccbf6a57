"""Asks a deployment's control plane about its state, and waits for one."""

import time
from collections.abc import Callable
from typing import Any, Final

from bench.databases.sixfold_side import SixfoldSide
from bench.harness.errors import BenchFailed
from clients.as_json import json_object
from clients.deployment.control_client import ControlClient
from cluster.writer_term import WriterTerm
from volume.errors import VolumeError

RETRY_S: Final = 0.05
DEADLINE_S: Final = 180.0


class Cluster:
    """The queries that the measurements send to the control plane."""

    def __init__(self, side: SixfoldSide) -> None:
        self._control = side.folder.load().control.address

    def newest(self) -> WriterTerm:
        with ControlClient(self._control) as control:
            return control.writers()[0]

    def epoch(self) -> int:
        with ControlClient(self._control) as control:
            return control.status().epoch

    def instances(self) -> list[dict[str, Any]]:
        with ControlClient(self._control) as control:
            return [json_object(each) for each in control.status().instances]

    def all_serve(self) -> bool:
        return all(each["state"] == "ok" for each in self.instances())


def until(condition: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + DEADLINE_S
    while True:
        try:
            if condition():
                return
        except VolumeError:
            pass  # the control plane is busy: retry
        if time.monotonic() > deadline_s:
            raise BenchFailed("the cluster did not reach the expected state in time")
        time.sleep(RETRY_S)
