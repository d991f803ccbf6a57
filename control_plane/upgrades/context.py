"""What the steps of an upgrade share: their dependencies, and the checks before anything stops."""

from dataclasses import dataclass
from typing import Final

from cluster.engine import UpgradeCheck
from cluster.engines.software import Software, version_key
from control_plane.clusters.controller import ClusterController
from control_plane.clusters.lifecycle import Clusters
from control_plane.clusters.software import fetch_everywhere
from control_plane.metadata.metadata import Metadata
from control_plane.probes.health import answers
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.rpc_clients import RpcClients
from control_plane.state.models.core import Instance, InstanceReport
from control_plane.state.models.upgrades import Upgrade
from control_plane.state.state import State
from runtime.clock import Clock
from volume.errors import InvalidRequest, VolumeBusy

_CHECK_S: Final = 60.0


class Waiting(Exception):
    """A step waits for work that is in progress and has no time limit. `status` shows the message."""


@dataclass(frozen=True, slots=True)
class UpgradeContext:
    """The dependencies of the steps.

    A step returns once it has stored its progress. It raises Waiting or a VolumeError to be called again, and
    InvalidRequest to end the upgrade.
    """

    metadata: Metadata
    rpc_clients: RpcClients
    poller: NodePoller
    clusters: Clusters
    controller: ClusterController
    clock: Clock

    def report_of(self, id: str) -> InstanceReport:
        """Return the instance's latest report; an empty one if it is not responding."""
        seen = self.poller.instance_reports().get(id)
        return seen.report if seen is not None and answers(seen.ago_s) else InstanceReport()

    def serving_writer(self, state: State, cluster: str) -> Instance:
        """Return the cluster's writer. Raises VolumeBusy unless it serves clients."""
        for term in state.writer_terms(cluster)[:1]:
            report = self.report_of(term.writer)
            if report.serves and (report.role, report.term) == ("writer", term.term):
                return state.instance(term.writer)
        raise VolumeBusy(f"the writer of {cluster} is not accepting connections")

    async def download(self, upgrade: Upgrade) -> None:
        """Return once every instance has the new binaries, and these accept its settings."""
        state = await self.metadata.state()
        instances, writer = state.instances_of(upgrade.cluster), self.serving_writer(state, upgrade.cluster)
        software = Software(upgrade.to_version, tuple(self.report_of(writer.id).extensions))
        for each in instances:
            if not self.report_of(each.id).state:
                raise VolumeBusy(f"{each.id} is not responding")
        download = await fetch_everywhere(self.rpc_clients, instances, software)
        if download.problem:
            raise InvalidRequest(download.problem)
        if not download.done:
            raise Waiting(f"the instances download version {upgrade.to_version}")
        if version_key(download.release) < version_key(upgrade.to_version):
            raise InvalidRequest(
                f"the available binaries are of version {download.release}; if they are your own, replace them"
                " and restart the deployment"
            )

    async def check_writer(self, upgrade: Upgrade) -> UpgradeCheck:
        """Ask the writer for obstacles, and raise InvalidRequest if it finds any."""
        writer = self.serving_writer(await self.metadata.state(), upgrade.cluster)
        reply = await self.rpc_clients.check_upgrade(writer.address, upgrade.to_version, _CHECK_S)
        if reply.obstacles:
            raise InvalidRequest("; ".join(reply.obstacles))
        return reply
