"""The Prometheus metrics of a writer's volume."""

from collections.abc import Iterator

from prometheus_client.core import Metric

from runtime.metrics import counter, gauge
from volume.ids import Epoch
from volume_client.page_cache import PageCache
from volume_client.reading.segment_chooser import SegmentChooser
from volume_client.writing.log_writer import LogWriter
from volume_client.writing.redo import Redo
from volume_client.writing.thrifty_quorum import ThriftyQuorum


def metrics_of(
    epoch: Epoch, log: LogWriter, quorum: ThriftyQuorum, reads: SegmentChooser, cache: PageCache, redo: Redo
) -> Iterator[Metric]:
    yield gauge("epoch", "Volume epoch", epoch)
    yield gauge("vdl", "Volume durable LSN", log.frontier.vdl)
    yield gauge("last_lsn", "Last LSN given out", log.frontier.last_sent)
    yield counter("commits", "Commits to the volume", log.commits)
    yield counter("fast_path_commits", "Commits on the fast path", log.fast_path_commits)
    yield counter("commit_hedges", "Late commits that were sent to all six nodes", quorum.hedges)
    yield counter("redo_bytes", "Log written, one copy of it", log.bytes_written)
    yield counter("table_pages_logged", "Changed pages of tables", redo.table_pages)
    yield counter(
        "table_pages_logged_whole",
        "Logged table pages that are new, or had neither their old version nor a useful fingerprint",
        redo.whole_table_pages,
    )
    yield counter(
        "pages_logged_from_fingerprints",
        "Pages that were logged as a difference without their old version",
        redo.fingerprinted_pages,
    )
    waiting = log.unacknowledged.size_bytes
    yield gauge("unacknowledged_bytes", "Log that no write quorum has yet", waiting)
    yield log.commit_times.metric("sixfold_commit_seconds", "From a commit to its durability")
    yield gauge("cache_bytes", "Pages in memory", cache.size_bytes)
    yield counter("pages_read", "Pages read from storage", reads.pages_read)
    yield counter("read_hedges", "Late reads that were sent to another node", reads.hedges)
    yield reads.times.metric("sixfold_page_read_seconds", "Reads of pages from storage")
