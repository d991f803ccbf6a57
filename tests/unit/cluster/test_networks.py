"""A cluster's allowed client networks."""

import pytest

from cluster.networks import NETWORKS_PREFIX, contains, networks_in_record, parse_networks, record_text
from cluster.roles import Action
from control_plane.auth.actions import action_of
from control_plane.state.api_records import check_client_may_write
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
    record = record_text(parse_networks([" 10.1.0.0/16", "FD00::5"]))
    assert contains(networks_in_record(record), host) is is_inside


@pytest.mark.parametrize(
    "texts", [[], [""], ["10.1.2.3/16"], ["example.org"], [f"10.0.0.{n}" for n in range(61)]]
)
def test_an_unclear_list_is_refused(texts):
    with pytest.raises(InvalidRequest):
        parse_networks(texts)


@pytest.mark.parametrize("text", ["{", "[]", "{}", '{"networks": []}', '{"networks": [0]}'])
def test_a_corrupt_record_admits_no_remote_client(text):
    assert networks_in_record(text) == ("127.0.0.0/8",)


@pytest.mark.parametrize("method", ["PutRecords", "ChangeCluster", "MakeCluster"])
def test_only_an_administrator_changes_the_list(method):
    check_client_may_write(key := f"{NETWORKS_PREFIX}main")
    request = getattr(pb, f"{method}Request")(record=[pb.Record(key=key)]).SerializeToString()
    assert action_of(f"/sixfold.clusters.Clusters/{method}", request) is Action.ADMINISTER
