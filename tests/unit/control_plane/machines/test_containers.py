"""Where new instances are placed, and which assignments machines get."""

from types import SimpleNamespace

import pytest

from cluster.routing.endpoint import Endpoint
from control_plane.machines.containers import ContainerMachines
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.state.clusters.cluster_specs import change_instance
from control_plane.state.models.core import Instance
from control_plane.state.rules import put_nodes
from proto import control_pb2 as pb
from volume.errors import VolumeBusy


async def test_instances_spread_over_the_zones_of_machines_that_answer(tmp_path) -> None:
    clock, metadata = SimpleNamespace(monotonic=lambda: 0.0), Metadata(SqliteStore(tmp_path / "metadata.db"))
    machines = ContainerMachines(metadata, clock)
    running = [pb.MachineProcess(id="dev-db1", pid=7, paused=True, age_s=2, crashes=3, last_exit="ended")]
    reports = [
        pb.ReportMachineRequest(machine=f"m{n}", az=f"az{n}", host=f"h{n}", process=running) for n in (1, 2)
    ]
    for report in reports:
        assert not (await machines.report_machine(report)).wanted
    spec = Instance("", "", "", cluster="dev")
    for _ in range(3):
        await metadata.change(put_nodes, (), [machines.place(spec, [])])
    assert [each.sql for each in metadata.known.instances] == ["h1:5500", "h2:5500", "h1:5503"]
    endpoints = machines.endpoints_for("dev", 0, [Endpoint("reader", "e:5441")])
    assert endpoints == [Endpoint("reader", "e:6441", cluster="dev")]
    assert [it.instance for it in (await machines.report_machine(reports[0])).wanted] == [
        "dev-db1",
        "dev-db3",
    ]
    first = machines.statuses()[0]
    assert (first.pid, first.paused, first.age_s, first.crashes, first.last_exit) == (7, True, 2, 3, "ended")

    await metadata.change(change_instance, "dev-db1", leaving=True)
    assert [it.instance for it in (await machines.report_machine(reports[0])).wanted] == ["dev-db3"]

    clock.monotonic = lambda: 10.0
    assert not machines.statuses() and machines.may_engine_be_alive("dev-db1")
    with pytest.raises(VolumeBusy, match="no machine is reachable"):
        machines.place(spec, [])
    await metadata.close()
