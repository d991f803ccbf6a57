"""Only the traffic to other zones on other machines is compressed, and it carries the same pages."""

import random
from collections import Counter

import pytest

from proto import storage_pb2 as pb
from tests.harness.page_contents import CONTENTS
from tests.simulation import sim_transport
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_workers import SimWorkers
from tests.unit.volume_client.volume_world import GROUP, World, clients, in_world, members, scl, soon
from volume.limits import PAGE_SIZE_BYTES
from volume_client.locality import Locality
from volume_client.reading.read_plan import GroupRead
from volume_client.volume import Volume, VolumeSettings


@pytest.mark.parametrize(
    ("az", "address", "is_distant"),
    [
        ("az2", "10.0.0.2:1", True),
        ("az1", "10.0.0.2:1", False),
        ("az2", "10.0.0.1:1", False),
        ("az2", "127.0.0.1:1", False),
        ("az2", "[::1]:1", False),
    ],
)
def test_a_distant_peer_is_in_another_zone_and_on_another_machine(az, address, is_distant) -> None:
    assert Locality("az1", "10.0.0.1").is_distant(az, address) == is_distant


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> Counter:
    """Count the bytes of all streams by their sender and receiver."""
    counts, write = Counter(), sim_transport._End._write

    def counting(end, message: bytes) -> None:
        counts[end._source, end._target] += len(message)
        write(end, message)

    monkeypatch.setattr(sim_transport._End, "_write", counting)
    return counts


async def _write_and_read(world: World, volume: Volume, kind: str, pages: int) -> None:
    """Commit these many pages a few times, and read them from each node."""
    rng, numbers = random.Random(1), list(range(1, pages + 1))
    for _ in range(3):
        contents = [CONTENTS[kind](rng, PAGE_SIZE_BYTES) for _ in numbers]
        volume.commit(dict(zip(numbers, contents, strict=True)))
    await soon(lambda: set(scl(volume).values()) == {volume.last_lsn})
    for member in members(volume).members:
        wanted = GroupRead(GROUP, numbers, volume.last_lsn, volume.last_lsn)
        assert [bytes(data) for _, data in await volume._chooser.stream(member).read(wanted)] == contents


@pytest.mark.parametrize("pages", [2, 100])
@pytest.mark.parametrize("kind", ["text", "digits", "encrypted"])
def test_log_and_replies_are_smaller_between_zones(sent: Counter, kind: str, pages: int) -> None:
    async def work(world: World) -> None:
        settings = VolumeSettings("az1", workers=SimWorkers(world.rng, Counter()), host="c")
        volume = await Volume.open(world.control_of("w")[0], SimClock(), world.rng, settings)
        await soon(lambda: all(clients(volume)[node].compress for node in "def"))
        await _write_and_read(world, volume, kind, pages)
        for pair in lambda node: ("w", node), lambda node: (node, "w"):
            ratios = [sent[pair(node)] / sent[pair("a")] for node in "bcdef"]
            assert ratios[:2] == pytest.approx([1, 1], abs=0.02)
            assert max(ratios[2:]) < (1.02 if kind == "encrypted" else 0.9)
        await volume.close()

    in_world(work)


def test_a_node_that_returns_and_ignores_the_offer_gets_plain_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node of the previous release ignores that field, and would drop compressed log."""
    write = sim_transport._End._write
    offer = pb.AppendRequest(offers_compression=True).SerializeToString()

    def without_offer(end, message: bytes) -> None:
        write(end, message.removesuffix(offer) if end._target == "f" else message)

    async def work(world: World) -> None:
        volume = await world.open("w")
        await soon(lambda: bool(clients(volume)["f"].compress))
        monkeypatch.setattr(sim_transport._End, "_write", without_offer)
        await world.restart_node("f")
        await soon(lambda: not clients(volume)["f"].connected)
        await soon(lambda: clients(volume)["f"].connected)
        await _write_and_read(world, volume, "text", 2)
        assert [node for node, client in sorted(clients(volume).items()) if client.compress] == list("cde")
        await volume.close()

    in_world(work)
