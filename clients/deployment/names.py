"""The names of a deployment's clusters, snapshots and instances, for completion and for correcting typos."""

from collections.abc import Iterable
from difflib import get_close_matches

from clients.deployment.control_client import ControlClient
from cluster.errors import CommandFailed
from volume.errors import no_such_cluster


def cluster_names(client: ControlClient) -> list[str]:
    return [each.name for each in client.describe() if not each.is_snapshot]


def snapshot_names(client: ControlClient) -> list[str]:
    return [each.name for each in client.describe() if each.is_snapshot]


def instance_names(client: ControlClient) -> list[str]:
    return [each.name for cluster in client.describe() for each in cluster.instance]


def suggestion(name: str, known: Iterable[str]) -> str:
    """Return a sentence to append to an error, with the nearest known name; empty if none is near."""
    nearest = get_close_matches(name.lower(), sorted(known), n=1)
    return f". Did you mean {nearest[0]!r}?" if nearest else ""


def check_cluster_exists(client: ControlClient, name: str) -> None:
    """Raise CommandFailed unless this names a volume, or a cluster or a restore that has none at the moment."""
    known = [each.volume.name for each in client.clusters()]
    if name in known or name in cluster_names(client) or client.status(name).restore.state:
        return
    raise CommandFailed(no_such_cluster(name) + suggestion(name, known))


def cluster_of_instance(client: ControlClient, instance: str) -> str:
    """Return the name of the instance's cluster. Raises CommandFailed."""
    clusters = {each.name: cluster.name for cluster in client.describe() for each in cluster.instance}
    if instance not in clusters:
        raise CommandFailed(
            f"no instance is named {instance!r}; `sixfold clusters` lists them{suggestion(instance, clusters)}"
        )
    return clusters[instance]
