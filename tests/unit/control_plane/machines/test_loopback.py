"""On loopback the metadata defines the processes, and cluster.json is its copy."""

import random
from dataclasses import replace

import pytest

from cluster.processes import DesiredState
from control_plane.bootstrap import adopt
from control_plane.machines.loopback import LoopbackMachine
from control_plane.machines.process_rules import managed_ids
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.state.clusters.cluster_specs import change_instance
from control_plane.state.models.core import Node, NodeId
from control_plane.state.rules import put_nodes
from launcher.data_directory import DataDirectory, ProcessSpec
from launcher.local_instances import next_instance
from launcher.local_processes import ProcessSupervisor
from runtime.clock import RealClock
from sixfold.local.layout import cluster_spec, moved, with_readers

SPEC = with_readers(cluster_spec(7000), 1)
SPEC = SPEC.with_process(next_instance(SPEC, "az3", cluster="dev"))
SPEC = SPEC.with_process(ProcessSpec("s7", "storage", "az1", "127.0.0.1:7041", "127.0.0.1:7045"))


@pytest.fixture
async def metadata(tmp_path):
    metadata = Metadata(SqliteStore(tmp_path / "metadata.db"))
    yield metadata
    await metadata.close()


@pytest.fixture
def start(metadata, tmp_path):
    async def start(spec):
        """Return cluster.json after the start of a control plane that has found `spec` in it."""
        (folder := DataDirectory(tmp_path)).save(spec)
        state = await metadata.change(adopt, spec)
        machine = LoopbackMachine(
            metadata, RealClock(), ProcessSupervisor(folder, RealClock(), random.Random(1))
        )
        machine.start(managed_ids(state))
        return folder.load()

    return start


async def test_the_first_start_keeps_every_address_option_and_fault(start):
    spec = SPEC.with_changed(replace(SPEC.process("db2"), options=("--cache-mib", "1")))
    spec = spec.with_wanted({"s2", "db1"}, DesiredState.KILLED)
    assert await start(spec) == spec


async def test_a_missing_or_edited_process_is_restored_from_the_metadata(start):
    await start(SPEC)
    edited = (
        SPEC.without("s6").without("dev-db1").with_changed(replace(SPEC.process("db2"), sql="127.0.0.99:1"))
    )
    assert set((await start(edited)).processes) == set(SPEC.processes)


async def test_new_readers_and_settings_are_recorded(start, metadata):
    await start(SPEC)
    await start(replace(with_readers(SPEC, 2), settings=("work_mem=1MB",)))
    assert metadata.known.instance("db3").sql == "127.0.0.13:7000"
    assert metadata.known.shared.engine_settings == ("work_mem=1MB",)


async def test_a_new_base_port_also_moves_an_instance_that_the_copy_lacks(start):
    await start(SPEC)
    assert set((await start(moved(SPEC.without("db2"), 8000))).processes) == set(moved(SPEC, 8000).processes)


async def test_a_leaving_instance_is_stopped_and_an_external_node_is_not_run(start, metadata):
    await start(SPEC)
    await metadata.change(change_instance, "db2", leaving=True)
    await metadata.change(put_nodes, [Node(NodeId("s8"), "az1", "127.0.0.1:9000")], ())
    assert await start(SPEC) == SPEC.with_wanted({"db2"}, DesiredState.STOPPED)
    assert not any(each.failure_domain for each in metadata.known.nodes)
