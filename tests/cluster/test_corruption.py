"""A storage node detects corruption on a real disk, logs it, and repairs it from a peer."""

import random

from tests.harness.real_cluster import Cluster

_ROWS = 24_000
_ROW_BYTES = 1_000
"""Enough for the first layer, which is written at 16 MiB."""


def _finished_layers(folder):
    """The layers that a manifest names. Others are still being written, and a restart deletes them."""
    return [
        layer
        for manifest in folder.glob("*/manifest")
        for layer in manifest.parent.glob("*.layer")
        if layer.name.encode() in manifest.read_bytes()
    ]


def test_a_corrupt_layer_is_refetched_from_a_peer(reused: Cluster) -> None:
    cluster, rng = reused, random.Random(1)
    folder = cluster.folder.data_dir("s1") / "segments"
    with cluster.connect() as connection:
        connection.execute("CREATE TABLE t (id bigint PRIMARY KEY, v text)")
        with connection.cursor().copy("COPY t FROM STDIN") as copy:
            for number in range(_ROWS):
                copy.write(f"{number}\t{rng.randbytes(_ROW_BYTES // 2).hex()}\n")
        cluster.until(lambda: _finished_layers(folder))
        cluster.kill("s1")
        for layer in _finished_layers(folder):
            content = bytearray(layer.read_bytes())
            content[-1] ^= 1
            layer.write_bytes(content)
        cluster.start("s1")
        cluster.until(lambda: "segment.mended" in cluster.folder.log_file("s1").read_text())
        assert "damaged" in cluster.folder.log_file("s1").read_text()
        connection.execute("INSERT INTO t VALUES (-1, 'after')")
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (_ROWS + 1,)
    cluster.until(cluster.all_copies_are_alike)
    assert {segment["state"] for segment in cluster.status()["segments"]} == {"ok"}
