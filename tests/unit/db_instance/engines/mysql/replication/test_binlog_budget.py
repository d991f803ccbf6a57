"""The limit of MySQL's binary logs, and the logs that it keeps."""

from dataclasses import replace

import pytest

from cluster.engine import EngineName
from cluster.regions import GlobalTopology, Region, RegionState
from control_plane.state.models.core import Instance
from control_plane.state.models.history import DEFAULT_BUDGET
from control_plane.state.models.node_reports import NodeReport
from control_plane.state.state import State
from control_plane.state.volumes.budget import binlog_bytes_max
from db_instance.engines.mysql.replication.binlog_budget import first_kept


@pytest.mark.parametrize(
    ("sizes", "first"), [([], 0), ([50], 0), ([4, 6], 0), ([1, 4, 6], 1), ([1, 1, 9, 9], 3), ([1, 50], 1)]
)
def test_the_newest_logs_that_fit_are_kept(sizes, first):
    assert first_kept(sizes, 10) == first


_WRITER = Instance("db1", "az1", "", engine=EngineName.MYSQL)
_STATE = replace(State(), history_budget=DEFAULT_BUDGET)
_NODES = {
    "s1": NodeReport({}, 0, disk_bytes=3200, disk="shared"),
    "s2": NodeReport({}, 0, disk_bytes=3200, disk="shared"),
    "s3": NodeReport({}, 0, disk_bytes=2400, disk="own"),
    "older release": NodeReport({}, 0),
}


def test_the_disk_with_the_least_room_for_a_copy_sets_the_limit():
    assert binlog_bytes_max(_STATE, "main", _WRITER, _NODES) == 3200 / 4 / 4 / 2


def test_there_is_no_limit_without_a_budget_or_reports_or_with_another_region():
    topology = GlobalTopology("id", (Region("here", "", ""), Region("there", "", "")), (), "user")
    in_global_database = replace(_STATE, main_region_state=RegionState("here", topology))
    assert binlog_bytes_max(in_global_database, "main", _WRITER, _NODES) == 0
    assert binlog_bytes_max(replace(_STATE, history_budget=None), "main", _WRITER, _NODES) == 0
    assert binlog_bytes_max(_STATE, "main", _WRITER, {}) == 0
