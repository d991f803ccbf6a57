"""Where new instances go, and what machines are told."""

from types import SimpleNamespace

import pytest

from cluster.endpoint import Endpoint
from control_plane.machines.containers import ContainerMachines
from control_plane.state.model import Instance
from proto import control_pb2 as pb
from volume.errors import VolumeBusy


async def test_instances_spread_over_the_zones_of_machines_that_answer() -> None:
    clock = SimpleNamespace(monotonic=lambda: 0.0)
    machines, placed = ContainerMachines(clock), []
    running = [pb.MachineProcess(id="dev-db1", pid=7)]
    reports = [
        pb.ReportMachineRequest(machine=f"m{n}", az=f"az{n}", host=f"h{n}", process=running) for n in (1, 2)
    ]
    for report in reports:
        assert not (await machines.report_machine(report)).wanted
    spec = Instance("", "", "", cluster="dev")
    for _ in range(3):
        instance = machines.place(spec, placed, [])
        machines.start(instance)
        placed.append(instance)
    assert [each.sql for each in placed] == ["h1:5500", "h2:5500", "h1:5503"]
    endpoints = machines.endpoints_for("dev", 0, [Endpoint("reader", "e:5441")])
    assert endpoints == [Endpoint("reader", "e:6441", cluster="dev")]
    assert [each.instance for each in (await machines.report_machine(reports[0])).wanted] == [
        "dev-db1",
        "dev-db3",
    ]
    assert machines.facts()[0].pid == 7

    clock.monotonic = lambda: 10.0
    assert not machines.facts() and machines.engine_lives("dev-db1")
    with pytest.raises(VolumeBusy, match="no machine is reachable"):
        machines.place(spec, placed, [])
