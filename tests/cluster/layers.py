"""Layer files on a real storage node, for the tests that corrupt them."""

import random
from pathlib import Path

from tests.harness.real_cluster import Cluster

ROWS = 24_000
_ROW_BYTES = 1_000
"""Enough for the first layer, which is written at 16 MiB."""


def fill_first_layer(cluster: Cluster) -> None:
    """Create the table `t` with ROWS rows."""
    rng = random.Random(1)
    with cluster.connect() as connection:
        connection.execute("CREATE TABLE t (id bigint PRIMARY KEY, v text)")
        with connection.cursor().copy("COPY t FROM STDIN") as copy:
            for number in range(ROWS):
                copy.write(f"{number}\t{rng.randbytes(_ROW_BYTES // 2).hex()}\n")


def finished_layers(cluster: Cluster, node: str) -> list[Path]:
    """The layers that a manifest names. Others are still being written: no scrub reads them, and a restart deletes them."""
    return sorted(
        layer
        for manifest in cluster.folder.data_dir(node).glob("segments/*/manifest")
        for layer in manifest.parent.glob("*.layer")
        if layer.name.encode() in manifest.read_bytes()
    )
