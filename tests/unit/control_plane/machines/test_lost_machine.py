"""`sixfold machines remove` waits until it is certain whether a machine is reachable, even right after the control
plane's start.
"""

import asyncio

import pytest

from control_plane.machines.registry import MachineRegistry
from control_plane.machines.rpc import MachineHandlers
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from proto import machines_pb2 as pb
from tests.harness.small_storage import SkippingClock
from tests.harness.waiting import wait_until_async
from tests.unit.control_plane.machines.machine_states import first, joined
from volume.errors import InvalidRequest


class NonSleepingClock(SkippingClock):
    """A clock whose `sleep` advances the time instead of waiting."""

    async def sleep(self, seconds):
        self.let_pass(seconds)
        await asyncio.sleep(0)


@pytest.fixture
async def control(tmp_path):
    metadata, clock = Metadata(SqliteStore(tmp_path / "metadata.db")), NonSleepingClock()
    await metadata.change(lambda _: joined(first(), "az2", "az2"))
    machine_registry = MachineRegistry(metadata, clock, "10.0.0.1:5450")
    yield MachineHandlers(metadata, machine_registry, tmp_path, clock), machine_registry, clock
    await metadata.close()


@pytest.mark.parametrize("has_just_died", [False, True])
async def test_a_lost_machine_is_removed_once_it_has_been_unreachable_long_enough(control, has_just_died):
    edge, machine_registry, _ = control
    if has_just_died:
        machine_registry.note(pb.ReportRequest(machine="m2"))
    assert (await edge.leave(pb.LeaveRequest(machine="m2", lost=True))).removed
    assert "m2" in machine_registry.gone()


async def test_a_machine_that_reports_meanwhile_is_not_lost(control):
    edge, machine_registry, clock = control
    report_s = clock.monotonic() + 5
    leaving = asyncio.create_task(edge.leave(pb.LeaveRequest(machine="m2", lost=True)))
    await wait_until_async(lambda: clock.monotonic() >= report_s, interval_s=0)
    machine_registry.note(pb.ReportRequest(machine="m2"))
    with pytest.raises(InvalidRequest, match="is not lost"):
        await leaving


async def test_an_unreachable_machine_is_not_drained(control):
    with pytest.raises(InvalidRequest, match="add --lost"):
        await control[0].leave(pb.LeaveRequest(machine="m2"))
