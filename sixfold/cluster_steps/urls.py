"""The URLs of a cluster's endpoints, as --json prints them."""

from contextlib import suppress
from urllib.parse import quote

from clients.deployment.control_client import ControlClient
from clients.deployment.engines import login_of
from clients.instance import login_from
from cluster.engine import EngineName, parse_engine_name
from cluster.errors import CommandFailed
from cluster.states import MachineState
from operations.clusters.software import described
from proto.clusters_pb2 import Cluster
from proto.status_pb2 import ClusterStatus
from runtime.network.addresses import address_at, host_and_port
from sixfold.engines import CLIENTS
from volume.errors import VolumeError


def urls_object(
    status: ClusterStatus, cluster: Cluster, database: str | None, user: str = "", password: str = ""
) -> dict[str, str | None]:
    """Return `url` and `reader_url`. Each names one machine, because most frameworks accept only one."""
    engine = parse_engine_name(cluster.engine)
    login = login_of(status.instances, database, login_from(cluster.last_login))
    machine = next((each.host for each in status.machines if each.state == MachineState.RUNNING), None)
    query = "?sslmode=require" if status.machines and engine is EngineName.POSTGRES else ""
    account = ":".join(quote(each, safe="") for each in (user or login.user, password) if each)

    def url_of(endpoint: str) -> str | None:
        if not endpoint:
            return None
        host, port = host_and_port(endpoint)
        where = f"{address_at(machine or host, port)}/{quote(login.database, safe='')}{query}"
        return f"{CLIENTS[engine].URL_SCHEME}://{account}@{where}"

    return {"url": url_of(status.endpoint or cluster.endpoint), "reader_url": url_of(cluster.reader_endpoint)}


def present_urls(client: ControlClient, cluster: Cluster, database: str | None) -> dict[str, str | None]:
    """Like `urls_object`, but the cluster may be a snapshot, or have no status yet."""
    status = ClusterStatus()
    with suppress(VolumeError):
        status = client.status(cluster.name) if cluster.instance else status
    return urls_object(status, cluster, database)


def urls_after_start(
    client: ControlClient, status: ClusterStatus, database: str | None
) -> dict[str, str | None]:
    """Like `urls_object`, but a machine may start without a control plane, and a deployment without `main`."""
    with suppress(CommandFailed, VolumeError):
        return urls_object(status, described(client, status.cluster), database)
    return {"url": None, "reader_url": None}
