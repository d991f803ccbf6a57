"""The RPC handler that renews a clone, and the metrics of clone tokens."""

from collections.abc import Iterator

from prometheus_client.core import Metric

from clients.instance import clone_login_from
from cluster.phase import Phase
from control_plane.auth.authentication import current_principal
from control_plane.clusters.lifecycle import Clusters
from control_plane.metadata.metadata import Metadata
from control_plane.state.access_tokens import TokenState
from control_plane.state.clusters import clone_tokens, clones
from control_plane.state.rules import check_name
from proto import clusters_pb2 as pb
from runtime.clock import Clock
from runtime.metrics import gauge
from runtime.uninterrupted import uninterrupted


class CloneHandlers:
    """The handler of `RenewClone`, and the collector of the clone tokens' metrics."""

    def __init__(self, metadata: Metadata, clusters: Clusters, clock: Clock) -> None:
        self._metadata = metadata
        self._clusters = clusters
        self._clock = clock

    async def renew_clone(self, request: pb.RenewCloneRequest) -> pb.RenewCloneReply:
        check_name(request.name, f"cannot copy {request.source}")
        if exists := await uninterrupted(self._renew(request)):
            async with self._clusters.awake(request.name, "`sixfold clone --reuse`"):
                self._clusters.wake()
        return pb.RenewCloneReply(exists=exists)

    async def _renew(self, request: pb.RenewCloneRequest) -> bool:
        """Return False if the name is unused. A creation or deletion that has begun is completed first."""
        name, who, login = request.name, current_principal.get(), clone_login_from(request.login)
        async with self._clusters.lock(name):
            if (await self._metadata.state()).phase(name) is Phase.DELETING:
                await self._clusters.delete_locked(name)
            if not (await self._metadata.state()).has_volume(name):
                return False
            await self._metadata.change(
                clones.renew, who, name, request.source, request.ttl_s, login, self._clock.now()
            )
        return True

    def collect(self) -> Iterator[Metric]:
        state = self._metadata.known
        counts = clone_tokens.clone_counts(state)
        limits = {
            each.name: each.scope.max_clones
            for each in state.tokens
            if each.scope and each.state(self._clock.now()) is TokenState.VALID
        }
        names = sorted({*counts, *limits})
        used, allowed = {it: counts[it] for it in names}, {it: limits.get(it, 0) for it in names}
        yield gauge("token_clones", "Clones that belong to a clone token", used, by=["token"])
        yield gauge(
            "token_clones_limit",
            "The most clones that it may have; 0 once it is invalid",
            allowed,
            by=["token"],
        )
