"""A storage node detects corruption on a real disk, logs it, and repairs it from a peer."""

from tests.cluster.layers import ROWS, fill_first_layer, finished_layers
from tests.harness.real_cluster import Cluster


def test_a_corrupt_layer_is_refetched_from_a_peer(reused: Cluster) -> None:
    cluster = reused
    fill_first_layer(cluster)
    with cluster.connect() as connection:
        cluster.until(lambda: finished_layers(cluster, "s1"))
        cluster.kill("s1")
        for layer in finished_layers(cluster, "s1"):
            content = bytearray(layer.read_bytes())
            content[-1] ^= 1
            layer.write_bytes(content)
        cluster.start("s1")
        cluster.until(lambda: "segment.mended" in cluster.folder.log_file("s1").read_text())
        assert "damaged" in cluster.folder.log_file("s1").read_text()
        connection.execute("INSERT INTO t VALUES (-1, 'after')")
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (ROWS + 1,)
    cluster.until(cluster.all_copies_are_alike)
    assert {segment["state"] for segment in cluster.status()["segments"]} == {"ok"}
