"""The kind of an instance's state is understood between releases, and stays out of `--json`."""

from clients.as_json import json_object
from cluster.instance_state import InstanceState, state_of
from proto.instance_pb2 import StatusReply
from proto.status_pb2 import Instance


def test_a_reported_kind_counts_whatever_the_text_is():
    assert state_of(StatusReply(state="ok", state_kind="stalled")) is InstanceState.STALLED
    assert state_of(StatusReply(state="ok", state_kind="of a newer release")) is InstanceState.UNKNOWN


def test_json_has_only_the_text():
    found = json_object(Instance(report=StatusReply(state="opening: a snapshot", state_kind="opening")))
    assert found["state"] == "opening: a snapshot" and "state_kind" not in found
