"""The simulation's table program reads from storage on the fast path, and detects the bugs that return an old page."""

import random
from collections import Counter

import pytest

from db_instance.engines.postgres.files.file_names import FILE_NAMES
from tests.simulation import bugs
from tests.simulation.instance import volume_files
from tests.simulation.open_files import OpenFiles
from tests.simulation.patches import applied
from tests.simulation.process import Process
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_mount import SimMount
from tests.simulation.table_program import TableModel, TableProgram
from tests.unit.volume_client.volume_world import in_world


def _run_program(steps):
    counts, rng, clock = Counter(), random.Random(1), SimClock()

    async def scenario(world):
        volume = await world.open("w")
        files = volume_files(volume, clock, FILE_NAMES)
        await files.open(0, 0)
        mount = SimMount(
            OpenFiles(files, rng, 1 << 30), Process("w"), clock, rng, counts, int, has_fast_path=True
        )
        program = TableProgram(mount, TableModel(FILE_NAMES), rng)
        for (
            name
        ) in "ab":  # the nodes in the writer's zone are then not among the four that get each commit at once
            world.disks[name].faults.sync_s = (0.05, 0.05)
        for _ in range(steps):
            await program.step()
        await volume.close()

    in_world(scenario)
    return counts


def test_the_program_reads_on_the_fast_path():
    assert _run_program(10)["fast_remote_reads"] >= 5


@pytest.mark.parametrize(
    "bug", [bugs.required_lsn_too_low, bugs.fast_path_caches_what_a_commit_has_overtaken]
)
def test_the_program_detects_an_old_page(bug):
    with applied(bug), pytest.raises(AssertionError, match="instead of version"):
        _run_program(200)
