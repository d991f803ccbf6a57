"""The injected bugs that the backup simulation must detect (see bugs.py).

python -m tests.simulation.backup_bugs [--only NAME] [--seeds 40]
"""

import sys
from dataclasses import replace
from functools import partial
from typing import Any, Final

from backup import pruning, restore_plan, retention
from backup.chunks import decode_chunk
from backup.store import BackupStore
from control_plane.backup import log_chain
from tests.simulation.backups import simulate
from tests.simulation.faults import writer_dies_without_a_quorum
from tests.simulation.mutation_runner import run_all_bugs
from volume.errors import StoreUnavailable


def a_log_chunk_is_missing() -> None:
    """The uploader continues as if a failed request had stored its log chunk."""
    write = log_chain.LogChain._write

    async def hopeful(self: Any, span: Any, end: Any, vdl: Any, timeline: Any) -> None:
        try:
            await write(self, span, end, vdl, timeline)
        except StoreUnavailable:
            if end.mark.lsn < vdl:
                data = await log_chain.fetch_chunk(
                    self._context.nodes, span.volume, end.mark, vdl, timeline, 1
                )
                end.add(decode_chunk(span.chunk_name(end.mark.lsn), data))

    log_chain.LogChain._write = hopeful


def a_conflict_counts_as_stored() -> None:
    BackupStore.create = lambda self, name, data: self.objects.put(name, data)


def a_stale_header_is_used() -> None:
    """A restore takes the end of a group's log from the previous chunk's header, and so loses the last
    records.
    """
    commit_within = restore_plan._commit_within

    async def believing(archive: Any, before: Any, chunk: Any, until_us: Any) -> Any:
        mark = await commit_within(archive, before, chunk, until_us)
        if mark is None:
            return None
        ends = (end if end == mark.lsn else before.end_of(group) for group, end in enumerate(mark.ends))
        return replace(mark, ends=tuple(ends))

    restore_plan._commit_within = believing


def log_above_the_vdl_counts_as_backed_up() -> None:
    known_end = log_chain.known_end

    async def eager(nodes: Any, volume: Any, start: Any) -> Any:
        _, scl, timeline = await known_end(nodes, volume, start)
        return scl, scl, timeline

    log_chain.known_end = eager


def a_layer_is_deleted_too_early() -> None:
    """Pruning deletes a layer by age alone, although a newer base backup shares it."""
    pruning.unused = lambda index, _, listed: retention.unused(index, {it.name for it in index.bases}, listed)


def layers_of_an_unfinished_base_are_deleted() -> None:
    def impatient(index: Any, parts: Any, listed: Any) -> Any:
        return retention.unused(replace(index, generation=index.generation + 1), parts, listed)

    pruning.unused = impatient


BACKUP_BUGS: Final = (
    a_log_chunk_is_missing,
    a_conflict_counts_as_stored,
    a_stale_header_is_used,
    log_above_the_vdl_counts_as_backed_up,
    a_layer_is_deleted_too_early,
    layers_of_an_unfinished_base_are_deleted,
)

SIMULATIONS: Final = dict.fromkeys(BACKUP_BUGS, simulate) | {
    log_above_the_vdl_counts_as_backed_up: partial(simulate, faults=[writer_dies_without_a_quorum])
}

if __name__ == "__main__":
    sys.exit(run_all_bugs(SIMULATIONS, "python -m tests.simulation.backup_bugs"))
