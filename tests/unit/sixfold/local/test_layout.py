import pytest

from cluster.deployment_spec import ProcessSpec
from cluster.errors import CommandFailed
from cluster.routing.ports import BASE_PORT, BASE_PORT_MAX
from sixfold.local.layout import cluster_spec, listeners, moved, next_storage, parse_size, with_readers
from volume.errors import InvalidRequest


def test_the_default_ports_are_the_documented_ones() -> None:
    spec = cluster_spec()
    assert {process.id: process.address.rpartition(":")[2] for process in spec.processes} == {
        "control": "5450",
        "s1": "5451",
        "s2": "5452",
        "s3": "5453",
        "s4": "5454",
        "s5": "5455",
        "s6": "5456",
        "endpoints": "5441",
        "api": "5457",
        "db1": "5460",
    }
    assert spec.endpoint == "127.0.0.1:5440"
    assert [process.sql for process in spec.instances] == ["127.0.0.11:5440"]
    assert {process.id: process.metrics.rpartition(":")[2] for process in spec.processes} == {
        "control": "5470",
        "s1": "5471",
        "s2": "5472",
        "s3": "5473",
        "s4": "5474",
        "s5": "5475",
        "s6": "5476",
        "endpoints": "",
        "api": "",
        "db1": "5480",
    }


def test_two_storage_nodes_in_each_zone_and_the_writer_in_the_first() -> None:
    zones = {process.id: process.az for process in cluster_spec(7000).processes}
    assert zones == {
        "control": "",
        "s1": "az1",
        "s2": "az1",
        "s3": "az2",
        "s4": "az2",
        "s5": "az3",
        "s6": "az3",
        "endpoints": "",
        "api": "",
        "db1": "az1",
    }


@pytest.mark.parametrize("base", [1024, BASE_PORT, BASE_PORT_MAX])
def test_every_address_is_one_of_its_own(base: int) -> None:
    found = [address for address, _, _ in listeners(cluster_spec(base))]
    assert len(found) == len(set(found)) == 20
    assert all(base <= int(address.rpartition(":")[2]) <= 65535 for address in found)


def test_readers_are_spread_over_the_zones() -> None:
    spec = with_readers(cluster_spec(7000), 4)
    assert [(each.id, each.az, each.sql) for each in spec.instances] == [
        ("db1", "az1", "127.0.0.11:7000"),
        ("db2", "az2", "127.0.0.12:7000"),
        ("db3", "az3", "127.0.0.13:7000"),
        ("db4", "az1", "127.0.0.14:7000"),
        ("db5", "az2", "127.0.0.15:7000"),
    ]
    assert with_readers(spec, 1) == spec


def test_a_cluster_has_sixteen_instances_at_most() -> None:
    with pytest.raises(InvalidRequest, match="at most 16 instances"):
        with_readers(cluster_spec(7000), 16)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("4096", 4096),
        ("4096B", 4096),
        ("64k", 65536),
        ("1 MiB", 1 << 20),
        ("10GiB", 10 << 30),
        ("2tb", 2 << 40),
    ],
)
def test_sizes(text: str, expected: int) -> None:
    assert parse_size(text) == expected


@pytest.mark.parametrize("text", ["", "big", "-1", "1.5G", "10 Gi", "1PB"])
def test_invalid_sizes(text: str) -> None:
    with pytest.raises(ValueError, match="is not a size"):
        parse_size(text)


def test_the_next_storage_node_has_the_ports_after_all_others() -> None:
    seventh = next_storage(spec := cluster_spec(), "az2")
    assert seventh == ProcessSpec("s7", "storage", "az2", "127.0.0.1:5481", "127.0.0.1:5482")
    assert next_storage(spec.with_process(seventh), "az3").address == "127.0.0.1:5483"


def test_a_cluster_that_moves_takes_all_its_ports_along() -> None:
    assert moved(cluster_spec(7000), 8000) == cluster_spec(8000)
    assert moved(cluster_spec(8000), 7000) == cluster_spec(7000)
    with pytest.raises(CommandFailed, match="the highest is 65535"):
        moved(cluster_spec(7000), 65_530)
