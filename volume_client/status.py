"""What a writer reports about its volume, for `sixfold status` and for metrics."""

from collections.abc import Iterator
from typing import Final

from prometheus_client.core import Metric

from volume.ids import Epoch, PageNumber
from volume_client.lifetime import Lifetime
from volume_client.metrics import metrics_of
from volume_client.page_cache import PageCache
from volume_client.reading.segment_chooser import SegmentChooser
from volume_client.writing.bulk_pace import BulkThrottle
from volume_client.writing.log_writer import LogWriter
from volume_client.writing.redo import Redo
from volume_client.writing.storage_nodes import ConnectionReport, StorageNodes

_STALLED_AFTER_S: Final = 2.0


class VolumeStatus:
    """A read-only view of the parts of an open volume."""

    def __init__(
        self,
        epoch: Epoch,
        log: LogWriter,
        nodes: StorageNodes,
        throttle: BulkThrottle,
        chooser: SegmentChooser,
        cache: PageCache,
        redo: Redo,
        lifetime: Lifetime,
    ) -> None:
        self._epoch = epoch
        self._log = log
        self._nodes = nodes
        self._throttle = throttle
        self._chooser = chooser
        self._cache = cache
        self._redo = redo
        self._lifetime = lifetime

    @property
    def waits_for(self) -> str:
        """What the volume is waiting for, as `sixfold status` shows it. Empty if nothing is stalled."""
        if (stalled_s := self._log.stalled_s) > _STALLED_AFTER_S:
            return self._nodes.quorum_shortfall() or f"no commit has become durable for {stalled_s:.0f} s"
        return self._lifetime.waits_for

    @property
    def throttle_level(self) -> int:
        """Above 0, bulk writes are throttled in proportion, because the storage nodes' compaction is behind."""
        return self._throttle.throttle_level

    @property
    def saturated_requests_per_s(self) -> float:
        return self._chooser.disks.saturated_requests_per_s()

    @property
    def cache_bytes(self) -> int:
        return self._cache.size_bytes

    def pages_in_memory(self) -> list[PageNumber]:
        """Return the cached pages, most recently used first."""
        return self._cache.pages()

    def metrics(self) -> Iterator[Metric]:
        """Return the volume's Prometheus metrics."""
        return metrics_of(self._epoch, self._log, self._nodes.quorum, self._chooser, self._cache, self._redo)

    def nodes_seen(self) -> list[ConnectionReport]:
        """Report on this writer's connection to each storage node."""
        return self._nodes.seen(self._chooser.recent_us)
