"""One function divides a machine's memory."""

import pytest

from volume.limits import GIB, MIB
from volume.machine_memory import divide_memory


@pytest.mark.parametrize(
    ("gib", "engine_mib", "overlay_mib", "units"),
    [(2, 256, 204, 1), (8, 1024, 256, 1), (31, 3968, 256, 4), (4096, 8192, 256, 16)],
)
def test_the_shares_of_a_machine_with_enough_memory(
    gib: int, engine_mib: int, overlay_mib: int, units: int
) -> None:
    shares = divide_memory(gib * GIB)
    assert (shares.engine_bytes // MIB, shares.overlay_bytes // MIB) == (engine_mib, overlay_mib)
    assert (shares.node_units, shares.index_bytes) == (units, units * 32 * MIB)
    assert shares.page_cache_bytes == 64 * MIB
    assert 14 * shares.fingerprint_bytes > shares.engine_bytes >= 4 * shares.fingerprint_bytes
    assert (shares.index_block_bytes, shares.is_scarce) == (32 * MIB, False)


@pytest.mark.parametrize(("machine_mib", "share"), [(0, 0.5), (1024, 0.5), (1408, 0.75), (1792, 1)])
def test_caches_shrink_on_a_small_machine(machine_mib: int, share: float) -> None:
    shares = divide_memory(machine_mib * MIB)
    assert shares.is_scarce == (share < 1)
    assert shares.index_block_bytes == share * 32 * MIB
    assert shares.page_cache_bytes == share * 64 * MIB
