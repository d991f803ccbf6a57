"""A MySQL reader answers as its writer does, through every access path."""

import pytest

from cluster.engine import EngineName
from tests.readers.differential import differential


@pytest.mark.timeout(600)
def test_a_reader_equals_its_writer_after_schema_changes(tmp_path):
    with differential(tmp_path, EngineName.MYSQL, 0, secondary=False) as test:
        test.compare()  # a reader that restarted later would not replay anything
        for _ in range(12):
            test.workload.step()
        test.workload.number_rows()
        test.compare()
    assert test.compared["index-only (PRIMARY)"] and test.compared["full-text (words)"]


@pytest.mark.long
def test_readers_and_a_secondary_region_equal_their_writer(tmp_path):
    with differential(tmp_path, EngineName.MYSQL, 1, secondary=True) as test:
        for event in ("kill", "failover"):
            test.round(event)
