"""A PostgreSQL reader answers as its writer does, through every access path."""

import pytest

from cluster.engine import EngineName
from tests.readers.differential import differential


@pytest.mark.timeout(400)
def test_a_reader_equals_its_writer_after_a_rebase(tmp_path):
    with differential(tmp_path, EngineName.POSTGRES, 0, secondary=False) as test:
        test.round("rebase")
    assert test.compared["Index Only Scan (key)"] and test.compared["Index Scan (hnsw)"]


@pytest.mark.long
def test_readers_and_a_secondary_region_equal_their_writer(tmp_path):
    with differential(tmp_path, EngineName.POSTGRES, 1, secondary=True) as test:
        for event in ("kill", "failover"):
            test.round(event)
