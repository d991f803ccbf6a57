"""A sharp checkpoint needs the most redo under a light load, where it costs the most."""

from db_instance.engines.mysql.checkpoints import CheckpointThreshold
from volume.limits import MIB


def test_the_threshold_depends_on_the_rate_of_redo() -> None:
    threshold = CheckpointThreshold()
    unknown, busy, light, idle = (
        threshold.factor(now_s, lsn) for now_s, lsn in ((0, MIB), (2, 2 * MIB), (12, 3 * MIB), (14, 3 * MIB))
    )
    assert idle < busy < light == unknown
