"""What `up --writers` accepts."""

from dataclasses import replace

import pytest

from cluster.deployment_spec import MachineSpec
from cluster.engine import EngineName
from cluster.errors import CommandFailed
from sixfold.local.layout import cluster_spec, listeners, with_readers
from sixfold.multi_writer import check_writers, check_writers_on_machines

_ONE = cluster_spec(engine=EngineName.MYSQL)
_THREE = replace(with_readers(_ONE, 2), is_group=True)


@pytest.mark.parametrize(
    ("spec", "writers", "readers", "advice"),
    [
        (cluster_spec(), 3, 0, "--engine mysql"),
        (_ONE, 2, 0, "from 3 to 9"),
        (with_readers(_ONE, 3), 3, 0, "instances remove"),
        (_THREE, 1, 0, "sixfold clone"),
        (_THREE, None, 3, "omit --readers"),
    ],
)
def test_a_refusal_says_what_to_do(spec, writers, readers, advice):
    with pytest.raises(CommandFailed, match=advice):
        check_writers(spec, writers, readers)


_ON_MACHINES = replace(_ONE, machine=MachineSpec("m1", "az1", "10.0.0.1"), is_group=True, first_writers=3)


@pytest.mark.parametrize(
    ("spec", "writers", "advice"),
    [(_ON_MACHINES, 5, "omit --writers"), (_ONE, 3, "one by one"), (_THREE, 4, "--writers 5")],
)
def test_a_refusal_on_several_machines_says_what_to_do(spec, writers, advice):
    check_writers_on_machines(_ON_MACHINES, 3, exists=True)  # the first command may be repeated
    with pytest.raises(CommandFailed, match=advice):
        check_writers_on_machines(spec, writers, exists=True)


def test_a_group_may_grow_and_has_ports_of_its_own():
    check_writers(_THREE, 9, 1)
    addresses = [address for address, _, _ in listeners(with_readers(_THREE, 8))]
    ports = [address.rpartition(":")[2] for address in addresses]
    own = [address.rpartition(":")[2] for address in with_readers(_THREE, 8).group_addresses.values()]
    assert [ports.count(port) for port in own] == [1] * 9  # MySQL opens them on all addresses
