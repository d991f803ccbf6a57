"""Which volume gives up how much history."""

import pytest

from control_plane.state.models.history import DiskHistory, HistoryBudget, HistoryStep, VolumeHistory
from control_plane.volumes.history_rules import FREE_BYTES_MIN, Claim, lacks_space, shorten

_BUDGET = HistoryBudget(size_bytes=1000)
_CLUSTER, _CLONE = Claim(), Claim(is_copy=True)


def _history(size: int, waiting: int = 0) -> VolumeHistory:
    """Each LSN frees one byte."""
    return VolumeHistory(size + waiting, [HistoryStep(lsn, 1) for lsn in range(1, size + 1)])


def _disk(*volumes: VolumeHistory, lacking: int = -10_000) -> DiskHistory:
    return DiskHistory(1 << 40, FREE_BYTES_MIN - lacking, dict(enumerate(volumes)))


def _cuts(disk: DiskHistory, budget: HistoryBudget | None, *claims: Claim) -> list[int]:
    cuts = shorten([disk], budget, dict(enumerate(claims)))
    assert lacks_space(disk, budget) or not cuts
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


def test_a_volume_that_waits_for_an_image_gives_what_it_can_and_takes_nothing():
    assert _cuts(_disk(_history(300), _history(20, waiting=5000)), _BUDGET, _CLUSTER, _CLONE) == [0, 20]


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
