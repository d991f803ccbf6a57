"""Reads the API records that commands keep in the control plane's metadata."""

from proto.clusters_pb2 import GetRecordsReply, GetRecordsRequest, Record
from sixfold.control_client import ControlClient


def record_of(client: ControlClient, prefix: str, cluster: str) -> Record:
    """Return the cluster's record with this key prefix. If there is none, its JSON is empty and its version is 0."""
    key = prefix + cluster
    found = client.ask(GetRecordsRequest(prefix=key), GetRecordsReply).record
    return next((each for each in found if each.key == key), Record(key=key, cluster=cluster))
