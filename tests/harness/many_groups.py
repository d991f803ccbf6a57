"""The option `--many-groups` of the stress tests: at least 100 small protection groups on nine storage nodes."""

import argparse
from collections.abc import Callable
from typing import Any, Final

from cluster.engine import EngineName
from tests.harness.dialects import Connect
from tests.harness.real_cluster import Cluster
from tests.harness.waiting import wait_until
from volume.limits import MIB

GROUPS: Final = 100
NODES: Final = 9
SEGMENT_BYTES: Final = {EngineName.POSTGRES: MIB, EngineName.MYSQL: 2 * MIB}

_ROWS_AT_ONCE: Final = 2000


def add_many_groups_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--many-groups", action="store_true", help=f"{GROUPS} protection groups on {NODES} storage nodes"
    )


def up(cluster: Cluster, *options: str, many_groups: bool) -> None:
    """Start a new deployment."""
    if not many_groups:
        cluster.up(*options)
        return
    cluster.up(*options, "--segment-size", str(SEGMENT_BYTES[cluster.engine]))
    add_nodes(cluster)
    grow(cluster.connect, cluster.status)


def add_nodes(cluster: Cluster) -> None:
    """Segments move to the new nodes while the test continues."""
    while len(cluster.spec().of_role("storage")) < NODES:
        cluster.must("nodes", "add")


def grow(connect: Connect, status: Callable[[], Any]) -> None:
    """Fill a table until the volume has its groups. It is dropped, so that the test's tables take its pages."""
    with connect() as connection:
        connection.execute("CREATE TABLE padding (id bigint PRIMARY KEY, content text)")
        first = 0
        while wait_until(status, "the status")["volume"]["groups"] < GROUPS:
            rows = ", ".join(f"({first + at}, repeat('x', 1500))" for at in range(_ROWS_AT_ONCE))
            connection.execute(f"INSERT INTO padding VALUES {rows}")
            first += _ROWS_AT_ONCE
        connection.execute("DROP TABLE padding")
