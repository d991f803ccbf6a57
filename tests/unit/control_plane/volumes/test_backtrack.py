"""Which volume a point in time refers to, after any number of backtracks."""

from control_plane.state.models.core import RetiredVolume
from control_plane.state.volumes.fork_points import volume_at

_PAST = (
    RetiredVolume("main~200", "main", 200.0),
    RetiredVolume("main~100", "main", 100.0),
    RetiredVolume("dev~150", "dev", 150.0),
)


def test_a_time_means_the_volume_that_clients_used_then() -> None:
    assert [volume_at("main", time_s, _PAST) for time_s in (50, 100, 101, 200, 201)] == [
        "main~100",
        "main~100",
        "main~200",
        "main~200",
        "main",
    ]


def test_other_clusters_do_not_matter() -> None:
    assert volume_at("new", 50, _PAST) == "new"
