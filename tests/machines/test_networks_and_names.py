"""Allowed client networks at relays, gateways and instances, and DNS names that follow a failover."""

import json
import subprocess
import sys
from contextlib import suppress
from urllib.request import urlopen

import dns.message
import dns.query
import psycopg
import pytest

from cluster.routing.ports import GATEWAY_METRICS_PORT, GATEWAY_PORT, READER_PORT
from tests.harness.hosts import SQL_PORT, hosts, needs_root, poll_until
from tests.harness.joining import grow

pytestmark = [pytest.mark.long, needs_root]

_LOG_IN = "import psycopg, sys; psycopg.connect(sys.argv[1]).execute('SELECT 1')"


def _resolved(server, name):
    reply = dns.query.udp(dns.message.make_query(name, "A"), server.address, timeout=20)
    return [item.to_text() for each in reply.answer for item in each]


def test_only_allowed_clients_connect_and_names_follow_the_writer(tmp_path):
    with hosts(3, tmp_path / "logs") as (a, b, client):
        password = grow([a, b], "--dns", "0.0.0.0:53", join_options=["--dns", f"{b.address}:53"])

        def url(host, port):
            return f"postgresql://sixfold:{password}@{host.address}:{port}/main?connect_timeout=20"

        def admitted(host, port):
            """Return whether this process gets in, which is outside the allowed network."""
            try:
                psycopg.connect(url(host, port)).close()
            except psycopg.OperationalError:
                return False
            return True

        ports = [SQL_PORT + each for each in (0, READER_PORT, GATEWAY_PORT)]
        with psycopg.connect(url(b, SQL_PORT)) as earlier:
            assert "invalid network" in b.run("endpoints", "set", "--allow", "10.1.2.3/16").stderr
            b.must("endpoints", "set", "--allow", f"{client.address},fd00::/8")
            poll_until(
                lambda: not any(admitted(host, port) for host in (a, b) for port in ports), "the refusals"
            )
            instances = json.loads(b.must("status", "--json"))["instances"]
            own_ports = [
                (host, int(it["sql_address"].rpartition(":")[2]))
                for host, it in zip((a, b), instances, strict=True)
            ]
            poll_until(lambda: not any(admitted(*each) for each in own_ports), "the instances' refusals")
            assert earlier.execute("SELECT 1").fetchone() == (1,)
        for each in [(b, port) for port in ports] + own_ports:
            subprocess.run(client.inside(sys.executable, "-c", _LOG_IN, url(*each)), check=True, timeout=60)
        subprocess.run(a.inside(sys.executable, "-c", _LOG_IN, url(b, SQL_PORT)), check=True, timeout=60)
        with urlopen(f"http://{b.address}:{SQL_PORT + GATEWAY_METRICS_PORT}/metrics", timeout=20) as reply:
            assert b'sixfold_endpoint_refused_total{cluster="main"}' in reply.read()

        a.must("snapshots", "create", "kept")
        a.must("restore", "kept", "copy")
        a.must("endpoints", "set", "--allow", "all")
        copy = json.loads(a.must("status", "--json", "--cluster", "copy"))
        assert copy["allowed_networks"] == [f"{client.address}/32", "fd00::/8"]
        poll_until(lambda: all(admitted(b, port) for port in ports), "the end of the refusals")
        poll_until(lambda: all(admitted(*each) for each in own_ports), "the end of the instances' refusals")
        assert not admitted(b, int(copy["endpoint"].rpartition(":")[2]))

        (address,) = _resolved(b, "cluster.copy.sixfold")
        port = copy["instances"][0]["sql_address"].rpartition(":")[2]
        verified = {"sslmode": "verify-full", "sslrootcert": str(a.folder / "tls/authority.crt")}
        a.must("endpoints", "set", "--allow", "all", "--cluster", "copy")
        poll_until(lambda: admitted({a.address: a, b.address: b}[address], port), "the copy's instance")
        psycopg.connect(url(a, port), host="cluster.copy.sixfold", hostaddr=address, **verified).close()

        def has_gateway_session():
            endpoint = url(b, copy["endpoint"].rpartition(":")[2])
            with (
                suppress(psycopg.OperationalError),
                psycopg.connect(endpoint, host="cluster.copy.sixfold", hostaddr=b.address, **verified),
            ):
                return json.loads(a.must("status", "--json", "--cluster", "copy"))["gateway"]["sessions"]

        a.must("clusters", "set", "copy", "--gateway")
        poll_until(has_gateway_session, "a verified session at the copy's gateway")

        def names():
            return [_resolved(each, f"{name}.sixfold") for each in (a, b) for name in ("cluster", "reader")]

        poll_until(lambda: names() == 2 * [[a.address], [b.address]], "the names")
        assert _resolved(a, "db2.sixfold") == [b.address]
        poll_until(lambda: a.run("failover").returncode == 0, "a failover")
        poll_until(lambda: names() == 2 * [[b.address], [a.address]], "the names after the failover")
