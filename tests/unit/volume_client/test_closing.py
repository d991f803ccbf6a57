"""A start annuls nothing only if the last writer has closed the volume, and all its log is found."""

import pytest

from tests.simulation.sim_clock import SimClock
from tests.unit.volume_client.volume_world import World, commit, in_world
from volume_client.volume import Volume, VolumeSettings


async def _open(world: World, name: str, closed=None) -> Volume:
    return await Volume.open(world.control_of(name)[0], SimClock(), world.rng, VolumeSettings("az1"), closed)


def test_a_commit_that_was_in_flight_at_the_close_is_annulled():
    async def scene(world: World) -> None:
        await world.commit(volume := await _open(world, "w1"))
        world.cut("w1", *world.nodes)
        lost = commit(volume)
        volume = await _open(world, "w2", await volume.close())
        assert volume.vdl < lost and not volume._opened.recovered.timeline.counts(lost)

    in_world(scene)


@pytest.mark.parametrize("change", ["none", "another writer", "another volume", "another deployment"])
def test_only_the_close_of_the_volumes_last_writer_counts(change):
    async def scene(world: World) -> None:
        await world.commit(volume := await _open(world, "w1"))
        closed = await volume.close()
        if change == "another writer":  # it may have sent records that no responding segment has
            await _open(world, "w2", closed)
        elif change == "another volume":
            closed = closed._replace(volume=2)
        elif change == "another deployment":
            closed = closed._replace(first_opened_us=1)
        timeline = (await _open(world, "w3", closed))._opened.recovered.timeline
        assert len(timeline.annulled) == (1 if change == "none" else 2)

    in_world(scene)
