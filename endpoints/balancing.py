"""Load balancing: chooses the instance for a new connection. Pure."""

from collections.abc import Collection, Iterable, Mapping

from cluster.routing.endpoint import WRITER_ENDPOINT, BalancingPolicy, Endpoint, Target


def rank_targets(
    endpoint: Endpoint, targets: Iterable[Target], connections: Mapping[str, int]
) -> list[Target]:
    """Return the instances to try, best first: those with the fewest connections.

    While the writer serves, instances that do not serve are omitted, because such a reader may return stale
    data. During a failover they come last, because one may start to serve before its next report. A
    multi-writer cluster has no failover.

    The writer follows the readers, unless `excludes_writer` applies, or `spread` treats it as a reader. A
    reader that is being removed is the last choice.
    """
    of_cluster = [each for each in targets if each.cluster == endpoint.cluster]
    is_read_only = excludes_writer(endpoint, of_cluster)
    writers = [each for each in of_cluster if each.writes]
    fails_over = len(writers) <= 1 and not any(each.serves for each in writers)
    chosen = [
        each
        for each in members_of(endpoint, of_cluster)
        if (each.serves or fails_over)
        and not (each.writes and is_read_only)
        and (each.writes or endpoint.spread is not BalancingPolicy.WRITER)
    ]
    spares_writer = endpoint.spread is not BalancingPolicy.ALL
    return sorted(
        chosen,
        key=lambda each: (
            not each.serves,
            each.leaving,
            each.writes and spares_writer,
            connections.get(each.id, 0),
            each.id,
        ),
    )


def members_of(endpoint: Endpoint, targets: Iterable[Target]) -> list[Target]:
    """Return the instances that the endpoint's lists allow."""
    return [
        each
        for each in targets
        if each.cluster == endpoint.cluster
        and each.id not in endpoint.besides
        and (not endpoint.only or each.id in endpoint.only)
    ]


def excludes_writer(endpoint: Endpoint, targets: Iterable[Target]) -> bool:
    """Return whether the endpoint must not lead to the writer, where a write would succeed.

    That holds even while its readers do not serve, unless it lists its instances.
    """
    if endpoint.spread is not BalancingPolicy.READERS_FIRST:
        return endpoint.spread is BalancingPolicy.READERS
    return not (endpoint.only or is_for_writes(endpoint)) and _has_reader(members_of(endpoint, targets))


def is_for_writes(endpoint: Endpoint) -> bool:
    return endpoint.spread is BalancingPolicy.WRITER or endpoint.name == WRITER_ENDPOINT


def _has_reader(targets: Iterable[Target]) -> bool:
    return any(not each.writes and not each.leaving for each in targets)


def is_stale(cluster: str, targets: Iterable[Target], now_s: float) -> bool:
    """Return whether a drill makes the cluster endpoint lead new connections to readers (cluster/faults.py)."""
    return any(now_s < each.stale_until_s and each.serves and each.cluster == cluster for each in targets)


def readers_or_writer(targets: Collection[Target]) -> list[Target]:
    """The readers that serve clients; the writer only if there is no reader at all."""
    is_read_only = _has_reader(targets)
    serving = [each for each in targets if each.serves and not (each.writes and is_read_only)]
    serving = [each for each in serving if not each.leaving] or serving
    return [each for each in serving if not each.writes] or serving
