"""Storage nodes join, fail, leave and repair corruption while clients write."""

import random
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.cluster.layers import fill_first_layer, finished_layers
from tests.harness.ledger import Ledger, run_clients
from tests.harness.real_cluster import Cluster, running

_CLIENTS = 3
_REST_S = 0.03
"""The clients only have to detect faults, so they need not saturate the machine."""


@pytest.fixture
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Its volume is large enough to have layers."""
    with running(tmp_path_factory.mktemp("nodes"), control=("--replace-after", "4")) as made:
        fill_first_layer(made)
        yield made


@pytest.fixture
def ledger(cluster: Cluster) -> Ledger:
    made = Ledger(cluster.connect)
    made.set_up()
    return made


def test_a_lost_node_is_rebuilt_on_a_spare_that_a_scrub_repairs(cluster: Cluster, ledger: Ledger) -> None:
    with _under_load(cluster, ledger):
        holders, spare = _holders(cluster), f"s{max(int(id[1:]) for id in _health(cluster)) + 1}"
        assert f"Added storage node {spare} in az1" in cluster.must("nodes", "add", "--az", "az1")

        cluster.kill("s1")
        cluster.until(lambda: spare in _holders(cluster) and not cluster.status()["changes"])
        assert _health(cluster)["s1"] == "gone"
        assert _holders(cluster) == holders - {"s1"} | {spare}

        # With two more nodes down, every commit needs the new segment.
        cluster.kill("s3")
        cluster.kill("s5")
        acknowledged = len(ledger.acknowledged)
        cluster.until(lambda: len(ledger.acknowledged) > acknowledged + 20)
        for node in ("s1", "s3", "s5"):
            cluster.start(node)
    verdict = ledger.verify()
    assert verdict, verdict
    cluster.until(cluster.all_copies_are_alike)
    cluster.until(lambda: set(_health(cluster).values()) == {"ok"})
    cluster.until(lambda: not list(cluster.folder.data_dir("s1").glob("segments/*/manifest")))
    _corrupt_and_scrub(cluster, ledger, spare)


@pytest.mark.long
def test_a_node_is_drained_and_removed(cluster: Cluster, ledger: Ledger) -> None:
    with _under_load(cluster, ledger):
        stuck = cluster.run("nodes", "drain", "s4")
        assert (stuck.returncode, "no other node has room" in stuck.stderr) == (1, True), stuck.stdout
        holders, nodes = _holders(cluster), set(_health(cluster))
        cluster.must("nodes", "add", "--az", "az2")
        (spare,) = set(_health(cluster)) - nodes
        drained = cluster.run("nodes", "drain", "s4")
        assert drained.returncode == 0, drained.stdout + drained.stderr
        assert "Drained s4" in drained.stdout
        assert _holders(cluster) == holders - {"s4"} | {spare}
        refused = cluster.run("nodes", "remove", "s5")
        assert (refused.returncode, "run `sixfold nodes drain" in refused.stderr) == (1, True), refused.stdout
        removed = cluster.run("nodes", "remove", "s4")
        assert (removed.returncode, removed.stdout) == (0, "Removed s4.\n")
        assert "s4" not in {
            each["id"] for each in [*cluster.status()["nodes"], *cluster.status()["processes"]]
        }
        assert not cluster.folder.data_dir("s4").exists()
        cluster.until(lambda: 'node="s4"' not in _metrics(cluster))
        assert 'sixfold_node_answering{node="s5"} 1.0' in _metrics(cluster)
    verdict = ledger.verify()
    assert verdict, verdict
    cluster.until(cluster.all_copies_are_alike)


def _corrupt_and_scrub(cluster: Cluster, ledger: Ledger, node: str) -> None:
    with _under_load(cluster, ledger):
        layer, *_ = finished_layers(cluster, node)
        with layer.open("r+b") as file:
            file.seek(5_000)
            (byte,) = file.read(1)
            file.seek(5_000)
            file.write(bytes([byte ^ 4]))
        scrubbed = cluster.run("nodes", "scrub", "--node", node)
        assert scrubbed.returncode == 0, scrubbed.stdout + scrubbed.stderr
        assert f"layer {layer.name}: checksum differs" in scrubbed.stdout
        assert "on 1 node: 1 corrupt, 1 repaired" in scrubbed.stdout
    verdict = ledger.verify()
    assert verdict, verdict
    cluster.until(cluster.all_copies_are_alike)


@contextmanager
def _under_load(cluster: Cluster, ledger: Ledger) -> Iterator[None]:
    """Clients transfer money the whole time."""
    before = len(ledger.acknowledged)
    clients = run_clients(ledger, random.Random(1), _CLIENTS, _REST_S)
    cluster.until(lambda: len(ledger.acknowledged) > before)
    yield
    for client in clients:
        assert client.is_alive(), "its connection was to last"
        client.stop()


def _holders(cluster: Cluster) -> set[str]:
    return {each["node"] for each in cluster.status()["segments"] if each["reason"] is None}


def _metrics(cluster: Cluster) -> str:
    """The control plane's Prometheus metrics."""
    with urllib.request.urlopen(
        f"http://{cluster.folder.load().control.metrics}/metrics", timeout=5
    ) as answer:
        text: str = answer.read().decode()
    return text


def _health(cluster: Cluster) -> dict[str, str]:
    return {each["id"]: each["health"] for each in cluster.status()["nodes"]}
