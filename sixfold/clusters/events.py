"""The events of clusters, each as its time and one line of text."""

from proto.clusters_pb2 import GetEventsReply, GetEventsRequest
from sixfold.connections.control_client import ControlClient
from sixfold.display.region_status import primary_changes


def all_events(client: ControlClient) -> list[tuple[float, str]]:
    found = client.ask(GetEventsRequest(), GetEventsReply).event
    return [(each.time_s, f"{each.subject}: {each.message}") for each in found]


def writer_changes(client: ControlClient, cluster: str) -> list[tuple[float, str]]:
    writers = client.writers(cluster)
    lines = primary_changes(client.status(cluster).regions)
    for each in reversed(writers):
        took = "not yet" if each.served_at_s is None else f"{each.served_at_s - each.lost_at_s:.1f} s"
        lines.append((each.lost_at_s, f"{each.writer:6} writer  {took:>8}  {each.reason}"))
    return lines
