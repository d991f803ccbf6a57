"""Which volume gives up how much history."""

import pytest

from control_plane.state.models.history import DiskHistory, HistoryBudget, HistoryStep, VolumeHistory
from control_plane.state.volumes.retention import NO_HISTORY
from control_plane.volumes.history_rules import (
    FREE_BYTES_MIN,
    Claim,
    lacks_space,
    shorten,
    with_earlier_volumes,
)

_BUDGET = HistoryBudget(size_bytes=1000)
_CLUSTER, _CLONE = Claim(), Claim(is_copy=True)


def _history(size: int, waiting: int = 0) -> VolumeHistory:
    """Each LSN frees one byte."""
    return VolumeHistory(size + waiting, [HistoryStep(lsn, 1) for lsn in range(1, size + 1)])


def _disk(*volumes: VolumeHistory, lacking: int = -10_000) -> DiskHistory:
    return DiskHistory(1 << 40, FREE_BYTES_MIN - lacking, dict(enumerate(volumes)))


def _cuts(disk: DiskHistory, budget: HistoryBudget | None, *claims: Claim) -> list[int]:
    cuts = shorten([disk], budget, dict(enumerate(claims)))
    earlier = [id for id, each in enumerate(claims) if each.earlier_of is not None and not each.is_way_back]
    ways_back = [id for id, each in enumerate(claims) if each.is_way_back]
    assert lacks_space(with_earlier_volumes(disk, earlier), budget, ways_back) or not cuts
    return [cuts[id].lsn if id in cuts else 0 for id in range(len(claims))]


@pytest.mark.parametrize(
    ("why", "sizes", "claims", "cuts"),
    [
        ("there is room", [400, 400], [_CLUSTER, _CLUSTER], [0, 0]),
        ("ahead of need", [801], [_CLUSTER], [51]),
        ("a busy clone takes nothing", [300, 9000], [_CLUSTER, _CLONE], [0, 8550]),
        ("nor do many", [375, 900, 900, 900], [_CLUSTER, *[_CLONE] * 3], [0, 775, 775, 775]),
        ("a quiet clone keeps its own", [9000, 100], [_CLUSTER, _CLONE], [8350, 0]),
        ("busy clusters share", [900, 500, 50], [_CLUSTER] * 3, [550, 150, 0]),
        ("expired history goes first", [600, 400], [Claim(kept_from=300), _CLUSTER], [0, 0]),
        ("so does a deleted volume", [700, 9000], [_CLUSTER], [0]),
        ("a late backup takes nothing", [300, 9000], [_CLUSTER, Claim(uploaded_to=5)], [0, 8550]),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_the_budget_is_shared_fairly(why, sizes, claims, cuts):
    assert _cuts(_disk(*map(_history, sizes)), _BUDGET, *claims) == cuts


@pytest.mark.parametrize(
    ("size", "uncompressed", "cut"), [(900, 100, 0), (900, 50, 100), (950, 950, 0), (951, 951, 51)]
)
def test_history_waits_for_compression_as_long_as_it_fits_the_budget(size, uncompressed, cut):
    assert _cuts(_disk(_history(size)._replace(uncompressed_bytes=uncompressed)), _BUDGET, _CLUSTER) == [cut]


def test_a_volume_that_waits_for_an_image_gives_what_it_can_and_takes_nothing():
    assert _cuts(_disk(_history(300), _history(20, waiting=5000)), _BUDGET, _CLUSTER, _CLONE) == [0, 20]


def _left(own_bytes: int, history: int = 0) -> VolumeHistory:
    return _history(history)._replace(own_bytes=own_bytes)


def test_a_clone_that_is_reset_gives_its_oldest_volumes_and_takes_nothing():
    disk = _disk(_history(300), *[_left(200, 50)] * 4, _history(10))
    claims = _CLUSTER, *[_CLONE._replace(earlier_of=5)] * 4, _CLONE
    assert _cuts(disk, _BUDGET, *claims) == [0, NO_HISTORY, NO_HISTORY, 0, 0, 0]


def test_a_backtracked_cluster_gives_its_oldest_history_first():
    disk = _disk(_left(400, 300), _history(450)._replace(own_bytes=9000))
    assert _cuts(disk, _BUDGET, Claim(earlier_of=1), _CLUSTER) == [100, 0]


def test_a_full_disk_takes_nothing_from_a_backup_while_a_write_quorum_has_room():
    assert _cuts(_disk(_history(900), lacking=450), None, Claim(uploaded_to=100, has_room=True)) == [100]


def test_all_copies_follow_the_fullest_disk():
    disks = [_disk(_history(size)) for size in (900, 2000, 100)]
    assert shorten(disks, _BUDGET, {0: _CLUSTER})[0][:2] == (1250, "budget")


def test_without_a_budget_neither_bytes_nor_layers_are_limited():
    disk = _disk(_history(9000)._replace(few_layers_from=70))
    assert not shorten([disk], None, {0: _CLUSTER})
    assert shorten([disk], HistoryBudget(percent=25), {0: _CLUSTER})[0][:2] == (70, "layers")


@pytest.mark.parametrize(
    ("lacking", "cuts", "forced"), [(100, [0, 100], 0), (400, [100, 300], 0), (450, [150, 300], 150)]
)
def test_on_a_nearly_full_disk_history_that_is_not_uploaded_goes_last(lacking, cuts, forced):
    disk, claims = _disk(_history(900), _history(300), lacking=lacking), (Claim(uploaded_to=100), _CLUSTER)
    assert _cuts(disk, None, *claims) == cuts
    assert max(it.forced for it in shorten([disk], None, dict(enumerate(claims))).values()) == forced


@pytest.mark.parametrize(
    ("lacking", "has_room", "cuts"),
    [
        (-10_000, False, [0, 0]),
        (200, False, [100, 100]),
        (201, False, [100, NO_HISTORY]),
        (201, True, [100, 100]),
    ],
)
def test_the_way_back_goes_after_all_other_history_and_only_if_writes_would_fail(lacking, has_room, cuts):
    disk = _disk(_history(100), _history(100)._replace(own_bytes=50_000), lacking=lacking)
    assert _cuts(disk, _BUDGET, _CLUSTER, Claim(earlier_of=0, has_room=has_room, is_way_back=True)) == cuts
