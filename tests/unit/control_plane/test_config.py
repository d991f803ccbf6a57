"""The control plane's command line."""

import pytest

from control_plane.config import parse
from control_plane.state.models.core import Instance


def test_an_instance_has_an_address_for_the_cluster_and_one_for_clients() -> None:
    found = parse(["--dir", "d", "--instance", "db1,az1,10.0.0.1:5460,10.0.0.1:5440"])
    assert found.instances == [Instance("db1", "az1", "10.0.0.1:5460", "10.0.0.1:5440")]


@pytest.mark.parametrize("text", ["db1,az1,10.0.0.1:5460", "db1,az1,10.0.0.1:5460,", "db1,az1,here,there"])
def test_readers_cannot_follow_an_instance_without_its_addresses(text: str) -> None:
    with pytest.raises(SystemExit):
        parse(["--dir", "d", "--instance", text])
