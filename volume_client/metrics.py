"""The Prometheus metrics of a writer's volume."""

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from volume.ids import Epoch
from volume_client.page_cache import PageCache
from volume_client.reading.segment_chooser import SegmentChooser
from volume_client.writing.log_writer import LogWriter
from volume_client.writing.redo import Redo
from volume_client.writing.thrifty_quorum import ThriftyQuorum


def metrics_of(
    epoch: Epoch, log: LogWriter, quorum: ThriftyQuorum, reads: SegmentChooser, cache: PageCache, redo: Redo
) -> Iterator[Metric]:
    yield GaugeMetricFamily("sixfold_epoch", "Volume epoch", value=epoch)
    yield GaugeMetricFamily("sixfold_vdl", "Volume durable LSN", value=log.frontier.vdl)
    yield GaugeMetricFamily("sixfold_last_lsn", "Last LSN given out", value=log.frontier.last_sent)
    yield CounterMetricFamily("sixfold_commits", "Commits to the volume", value=log.commits)
    yield CounterMetricFamily(
        "sixfold_fast_path_commits", "Commits on the fast path", value=log.fast_path_commits
    )
    yield CounterMetricFamily(
        "sixfold_commit_hedges", "Late commits that were sent to all six nodes", value=quorum.hedges
    )
    yield CounterMetricFamily("sixfold_redo_bytes", "Log written, one copy of it", value=log.bytes_written)
    yield CounterMetricFamily("sixfold_table_pages_logged", "Changed pages of tables", value=redo.table_pages)
    yield CounterMetricFamily(
        "sixfold_table_pages_logged_whole",
        "Logged table pages that are new, or had neither their old version nor a useful fingerprint",
        value=redo.whole_table_pages,
    )
    yield CounterMetricFamily(
        "sixfold_pages_logged_from_fingerprints",
        "Pages that were logged as a difference without their old version",
        value=redo.fingerprinted_pages,
    )
    waiting = log.unacknowledged.size_bytes
    yield GaugeMetricFamily("sixfold_unacknowledged_bytes", "Log that no write quorum has yet", value=waiting)
    yield log.commit_times.metric("sixfold_commit_seconds", "From a commit to its durability")
    yield GaugeMetricFamily("sixfold_cache_bytes", "Pages in memory", value=cache.size_bytes)
    yield CounterMetricFamily("sixfold_pages_read", "Pages read from storage", value=reads.pages_read)
    yield CounterMetricFamily(
        "sixfold_read_hedges", "Late reads that were sent to another node", value=reads.hedges
    )
    yield reads.times.metric("sixfold_page_read_seconds", "Reads of pages from storage")
