"""Finds the cluster that a page shows. A page names it by its number too, because a name can be used again."""

from collections.abc import Sequence

from api.errors import ApiError
from proto.clusters_pb2 import Cluster


class ClusterGone(ApiError):
    """The page's cluster was deleted or renamed."""

    def __init__(self, message: str) -> None:
        super().__init__("ClusterGone", message, 404)


def find_cluster(clusters: Sequence[Cluster], name: str, number: int = 0) -> Cluster:
    """Return the cluster or snapshot that has both the name and the number, of which one may be empty."""
    named = next((each for each in clusters if each.name == name), None)
    found = next((each for each in clusters if each.number == number), None) if number else named
    if found and name in ("", found.name):
        return found
    if found:
        raise ClusterGone(f"{name} no longer exists under that name: it is now {found.name}.")
    namesake = " Another cluster has its name now." if named else ""
    raise ClusterGone(f"{name or 'This cluster'} no longer exists.{namesake}")
