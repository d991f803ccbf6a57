"""A cluster's allowed client networks."""

import pytest

from cluster.routing.networks import contains, parse_networks
from cluster.security.roles import Action
from control_plane.auth.actions import action_of
from proto import clusters_pb2 as pb
from volume.errors import InvalidRequest


@pytest.mark.parametrize(
    ("host", "is_inside"),
    [
        ("10.1.255.255", True),
        ("10.2.0.0", False),
        ("::ffff:10.1.0.1", True),
        ("fd00::5", True),
        ("fd00::6", False),
        ("", False),
    ],
)
def test_a_client_is_matched_by_its_address(host, is_inside):
    assert contains(parse_networks([" 10.1.0.0/16", "FD00::5"]), host) is is_inside


@pytest.mark.parametrize(
    "texts", [[], [""], ["10.1.2.3/16"], ["example.org"], [f"10.0.0.{n}" for n in range(61)]]
)
def test_an_unclear_list_is_refused(texts):
    with pytest.raises(InvalidRequest):
        parse_networks(texts)


def test_only_an_administrator_changes_or_clears_the_list():
    request = pb.ChangeClusterRequest(allowed_networks={}).SerializeToString()
    assert action_of("/sixfold.clusters.Clusters/ChangeCluster", request) is Action.ADMINISTER
