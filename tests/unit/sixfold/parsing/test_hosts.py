"""Addresses and zones as users write them, and what a machine rejects."""

from dataclasses import replace

import pytest
import typer

from cluster.deployment_spec import MachineSpec, Stage
from cluster.errors import CommandFailed
from sixfold.local.layout import cluster_spec
from sixfold.local.machine_up import check_machine
from sixfold.local.settings import Settings
from sixfold.parsing.hosts import own_address, parse_address, parse_zone

MEMBER = replace(cluster_spec(), machine=MachineSpec("m2", "az2", "203.0.113.77"))


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [
        (" 10.0.0.1 ", "10.0.0.1", None),
        ("DB1.example.com:6000", "db1.example.com", 6000),
        ("fd00::1", "fd00::1", None),
        ("[fd00::1]:5440", "fd00::1", 5440),
        ("postgresql://sixfold@10.0.0.1:5440/main?sslmode=require", "10.0.0.1", 5440),
    ],
)
def test_addresses(text, host, port) -> None:
    assert parse_address(text) == (host, port)


@pytest.mark.parametrize("text", ["", ":5440", "a b", "host:0", "host:70000", "host:port", "10.0.0.0/24"])
def test_invalid_addresses(text) -> None:
    with pytest.raises(typer.BadParameter, match="invalid address"):
        parse_address(text)


def test_zones() -> None:
    assert [parse_zone(each) for each in ("az1", "AZ-2", "3")] == ["az1", "az2", "az3"]
    with pytest.raises(typer.BadParameter, match="choose one of az1, az2, az3"):
        parse_zone("az4")


@pytest.mark.parametrize("host", ["127.0.0.1", "0.0.0.0", "203.0.113.77"])
def test_others_must_be_able_to_reach_this_machine_there(host) -> None:
    with pytest.raises(CommandFailed, match="hostname -I"):
        own_address(host)


@pytest.mark.parametrize(
    ("spec", "settings", "message"),
    [
        (cluster_spec(), Settings(az="az2"), "add --listen"),
        (MEMBER, Settings(az="az3"), "zone of m2 is az2"),
        (MEMBER, Settings(base_port=6000), "base port of m2 is 5440"),
        (MEMBER, Settings(), "no longer has the address 203.0.113.77"),
        (MEMBER.with_machine(stage=Stage.LEFT), Settings(), "was removed"),
    ],
)
def test_what_a_machine_refuses(spec, settings, message) -> None:
    with pytest.raises(CommandFailed, match=message):
        check_machine(spec, settings)
