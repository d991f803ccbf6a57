"""What the Helm chart relies on, with three machines in network namespaces instead of pods."""

import os
import subprocess
import sys

import psycopg
import pytest

from tests.harness.hosts import SQL_PORT, hosts, needs_root, poll_until
from tests.harness.joining import join

pytestmark = [pytest.mark.long, needs_root]

_OF_CHART = {"SIXFOLD_SQL_NAMES": "shop,shop.sales.svc", "SIXFOLD_MEMORY_BYTES": str(2 << 30)}


def _why_not_ready(host):
    environment = {**os.environ, "SIXFOLD_DIR": str(host.folder), "PYTHONPATH": str(host.code)}
    probe = host.inside(sys.executable, "-m", "deploy.container.readiness")
    done = subprocess.run(probe, env=environment, capture_output=True, text=True, timeout=60)
    assert "Traceback" not in done.stderr and bool(done.returncode) == bool(done.stderr), done.stderr
    return done.stderr


def test_readiness_sizing_names_and_a_chosen_password(tmp_path):
    with hosts(3, tmp_path / "logs") as (a, b, c):
        a.must("up", "--detach", "--listen", a.address, "--az", "az1", env=_OF_CHART)
        assert "still in one pod" in _why_not_ready(a) and "not joined" in _why_not_ready(b)
        join(a, b, "az2")
        join(a, c, "az3")
        poll_until(lambda: not any(map(_why_not_ready, (a, b, c))), "three ready pods", 200)

        key = (b.folder / "api/credentials").read_text()
        (tmp_path / "secret").write_text("chosen")
        b.must("security", "rotate-passwords", "--password-file", str(tmp_path / "secret"))
        assert (b.folder / "api/credentials").read_text() == key
        login = {"port": SQL_PORT, "user": "sixfold", "password": "chosen", "dbname": "main"}
        verified = {"sslmode": "verify-full", "sslrootcert": str(a.folder / "tls/authority.crt")}
        with psycopg.connect(host="shop.sales.svc", hostaddr=b.address, **login, **verified) as session:
            assert session.execute("SHOW shared_buffers").fetchone() == ("256MB",)

        nodes = [
            it["id"] for it in a.status()["processes"] if (it["role"], it["machine"]) == ("storage", "m3")
        ]
        a.must("faults", "kill", nodes[0])
        poll_until(lambda: nodes[0] in _why_not_ready(c), "the probe to miss a copy")
        assert not _why_not_ready(b)
        a.must("faults", "restart", nodes[0])
        poll_until(lambda: not _why_not_ready(c), "the copy to count again")
