"""A clean shutdown on a machine, where an agent supervises the instances."""

import json
from functools import partial

import pytest

from tests.harness.hosts import connect, hosts, needs_root
from tests.harness.joining import create_deployment
from tests.harness.slow_session import slow_session


@needs_root
@pytest.mark.long
def test_a_machines_agent_waits_for_progress_and_reports_a_kill() -> None:
    with hosts(1) as (host,):
        writer = partial(connect, [host], create_deployment(host), timeout_s=30)
        host.must("sql", "CREATE UNLOGGED TABLE carts AS SELECT generate_series(1, 1000)")
        for stop, start in (("clusters stop main", "clusters start main"), ("down", "up --detach")):
            with slow_session(writer, 35, writes=True):
                host.must(*stop.split())
            host.must(*start.split())
            assert "1000" in host.must("sql", "SELECT count(*) FROM carts"), stop
        with slow_session(writer, 1000, writes=False):
            (warning,) = json.loads(host.must("down", "--all", "--json"))["warnings"]
        assert "without progress" in warning
