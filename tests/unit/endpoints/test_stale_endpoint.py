"""The DNS name of a stale cluster endpoint. tests/machines/test_faults.py tests its relay."""

import math

import pytest

from cluster.routing.endpoint import Target
from endpoints.dns_server import addresses_of


@pytest.mark.parametrize(("until_s", "host"), [(math.inf, "10.0.0.2"), (1.0, "10.0.0.1")])
def test_the_name_leads_to_a_reader_while_it_is_stale(until_s, host):
    targets = [
        Target("db1", "10.0.0.1:5440", writes=True, serves=True, stale_until_s=until_s),
        Target("db2", "10.0.0.2:5440", writes=False, serves=True),
        Target("a", "10.0.0.3:5481", writes=True, serves=True, cluster="blog"),
        Target("b", "10.0.0.4:5481", writes=False, serves=True, cluster="blog"),
    ]
    misled = []
    assert addresses_of("cluster.sixfold", targets, misled.append) == [host]
    assert misled == ["main"] * (host == "10.0.0.2")
    assert addresses_of("cluster.blog.sixfold", targets) == ["10.0.0.3"]
