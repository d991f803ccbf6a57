"""The DNS names of a deployment on one machine."""

import socket

import dns.message
import dns.query
import pytest

from cluster.errors import CommandFailed
from sixfold.testing import temporary_cluster
from tests.harness.ports import free_ports
from tests.harness.waiting import wait_until


def test_names_follow_a_failover_and_a_used_port_does_not_stop_the_endpoints():
    port = free_ports(1)

    def resolved(name):
        reply = dns.query.udp(dns.message.make_query(name, "A"), "127.0.0.1", timeout=20, port=port)
        return [item.to_text() for each in reply.answer for item in each]

    def names():
        return resolved("cluster.sixfold") + resolved("reader.sixfold")

    with temporary_cluster("--copies=1", "--readers", "1", "--dns", str(port)) as cluster:
        assert "already running" in cluster.run("up", "--detach", "--dns", str(port))
        with pytest.raises(CommandFailed, match="up --listen"):
            cluster.run("endpoints", "set", "--allow", "10.0.0.0/8")
        wait_until(lambda: names() == ["127.0.0.11", "127.0.0.12"], "the names")
        cluster.run("failover")
        wait_until(lambda: names() == ["127.0.0.12", "127.0.0.11"], "the names after the failover")
        cluster.run("down")
        with socket.socket(type=socket.SOCK_DGRAM) as other:
            other.bind(("127.0.0.1", port))
            with pytest.raises(CommandFailed, match="cannot serve DNS"):
                cluster.run("up", "--detach", "--dns", f"0.0.0.0:{port}")
            assert "Sixfold is running" in cluster.run("up", "--detach")
