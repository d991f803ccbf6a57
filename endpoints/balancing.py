"""Load balancing: chooses the instance for a new connection. Pure."""

from collections.abc import Iterable, Mapping

from cluster.routing.endpoint import BalancingPolicy, Endpoint, Target


def rank_targets(
    endpoint: Endpoint, targets: Iterable[Target], connections: Mapping[str, int]
) -> list[Target]:
    """Return the instances to try, best first: readers with the fewest connections, then the writer.

    While the writer serves, instances that do not serve are omitted, because such a reader may return stale
    data. During a failover they come last, because one may start to serve before its next report. A
    multi-writer cluster has no failover.

    An endpoint that lists its instances routes to the writer only if it lists the writer. `spread` may
    exclude the writer, or treat it as a reader. A reader that is being removed is the last choice.
    """
    of_cluster = [each for each in targets if each.cluster == endpoint.cluster]
    writers = [each for each in of_cluster if each.writes]
    fails_over = len(writers) <= 1 and not any(each.serves for each in writers)
    chosen = [
        each
        for each in of_cluster
        if (each.serves or fails_over)
        and each.id not in endpoint.besides
        and (not endpoint.only or each.id in endpoint.only)
        and not (each.writes and endpoint.spread is BalancingPolicy.READERS)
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


def is_stale(cluster: str, targets: Iterable[Target], now_s: float) -> bool:
    """Return whether a drill makes the cluster endpoint lead new connections to readers (cluster/faults.py)."""
    return any(now_s < each.stale_until_s and each.serves and each.cluster == cluster for each in targets)


def readers_or_writer(targets: Iterable[Target]) -> list[Target]:
    """The readers that serve clients; if there are none, the writer."""
    serving = [each for each in targets if each.serves]
    serving = [each for each in serving if not each.leaving] or serving
    return [each for each in serving if not each.writes] or serving
