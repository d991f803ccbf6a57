"""Measures the cost of TLS, encryption at rest and the endpoint's relay: TPC-B on otherwise equal deployments.

Each deployment has a host to itself, with six storage nodes and a writer. pgbench runs on that host. The deployment
without TLS also accepts clients with TLS, which shows PostgreSQL's own share of the cost.
"""

from dataclasses import dataclass, replace
from statistics import median
from typing import Final

from bench.databases import pgbench
from bench.harness.rounds import spread
from bench.harness.script import say
from bench.harness.tables import TextTable
from bench.harness.turns import take_turns
from runtime.network.addresses import host_and_port
from tests.harness.hosts import SQL_PORT, Host, hosts

COLUMNS: Final = (
    "Configuration",
    "Ratio to no TLS (range)",
    "Transactions per second (range)",
    "CPU per transaction",
)


@dataclass(frozen=True, slots=True)
class HostSide:
    """One configuration of the comparison: a deployment on a host, and how its clients connect."""

    name: str
    host: Host
    dsn: str

    def pids(self) -> list[int]:
        return self.host.pids()

    def log_bytes(self) -> float:
        raise NotImplementedError


def _side(name: str, host: Host, *options: str) -> HostSide:
    """Start and fill a deployment whose clients connect directly to the writer."""
    say(f"a cluster: {name}")
    host.must("up", "--detach", "--set", "shared_buffers=512MB", *options)
    address, port = host_and_port(host.status()["instances"][0]["sql_address"])
    side = HostSide(name, host, _dsn(host, address, port))
    pgbench.fill(side, host.inside())
    return side


def _dsn(host: Host, address: str, port: int) -> str:
    dsn, password = f"host={address} port={port} user=sixfold dbname=main", host.folder / "password"
    if not password.exists():
        return dsn
    passfile = host.home / "pgpass"
    passfile.touch(0o600)
    passfile.write_text(f"*:*:*:*:{password.read_text().strip()}\n")
    return f"{dsn} passfile={passfile}"


def measure(rounds: int, seconds: int, table: TextTable) -> None:
    with hosts(3) as (first, second, third):
        key = ("--master-key-file", str(third.home / "master.key"))
        first_side = _side("without TLS", first, "--set", "ssl=on")
        sides = [
            replace(first_side, dsn=f"{first_side.dsn} sslmode=disable"),
            HostSide("TLS only for the client", first, f"{first_side.dsn} sslmode=require"),
            _side("TLS", second, "--listen", second.address, "--az", "az1"),
            _side("TLS and encryption", third, "--listen", third.address, "--az", "az1", *key),
            HostSide("TLS, through the endpoint", second, _dsn(second, second.address, SQL_PORT)),
        ]
        plain, *others = take_turns(
            sides, rounds, lambda side: pgbench.measure(side, pgbench.TPCB_16, seconds, side.host.inside())
        )
    for side, samples in zip(sides, (plain, *others), strict=True):
        ratios = [ours.tps / theirs.tps for ours, theirs in zip(samples, plain, strict=True)]
        cells = ("", spread([each.tps for each in plain], 0)) if samples is plain else (spread(ratios), "")
        table.add(side.name, *cells, f"{median(each.cpu_ms for each in samples):.2f} ms")
    own_share = [ours.tps / theirs.tps for ours, theirs in zip(others[1], others[0], strict=True)]
    table.add("TLS, ratio to TLS only for the client", spread(own_share), "", "")
