"""Prepares PostgreSQL's files before a recovery, so that it succeeds from every commit of the volume.

- Blocks that the WAL destroys may be missing or outdated, because it has no full-page images. They get placeholders.
- The init forks of new unlogged relations are created in advance, because recovery relies on their files.
- The sequences that replay leaves behind are noted for sequences.py.

PostgreSQL 17.10 replays a sequence's init fork only into a buffer, but resets an unlogged relation by copying
that file.
"""

import math
import re
import sys
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from db_instance.engines.data_directory import output_of
from db_instance.engines.engine import EngineError, EngineKilled
from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.files.page_images import BLOCK_BYTES
from db_instance.engines.postgres.files.pages import placeholder, sequence_page
from db_instance.engines.postgres.files.replay_files import ReplayFiles
from db_instance.engines.postgres.files.start import StartPlan, how_to_start, was_standby
from db_instance.engines.postgres.files.wal_records import Block, RecordFilter
from db_instance.engines.postgres.sandbox import PostgresSandbox
from db_instance.engines.postgres.startup import write_blocks
from db_instance.engines.postgres.startup.replay_plan import Hazards, ReplayPlan
from db_instance.engines.postgres.startup.sequences import note_sequences
from runtime.logs import get_logger

events = get_logger("instance")

_REPLAY_FAILED: Final = re.compile(
    r"PANIC: |WAL redo at |Segmentation fault|startup process .* was terminated|File exists"
)
_CAUSE: Final = re.compile(r"PANIC: .*|WAL redo at .*|page \d+ of relation .*")


class RecoveryFiles:
    """Writes the blocks that one start needs, and decides whether a second start can succeed."""

    def __init__(self, sandbox: PostgresSandbox, data: DataDirectory) -> None:
        self._sandbox = sandbox
        self._data = data
        self._has_failed_before = False
        self._checkpoint_time = ""

    async def before_start(self, control: Mapping[str, str], *, as_primary: bool) -> None:
        """`control` is the output of `pg_controldata`."""
        self._has_failed_before = self._sandbox.failed_start.exists()
        self._checkpoint_time = control["Time of latest checkpoint"]
        files = await ReplayFiles.of(self._data, control)
        if how_to_start(control) is not StartPlan.CLEAN and files.block_bytes == BLOCK_BYTES:
            hazards = Hazards(max(files.checkpoint, files.recovery_point))
            await files.read_wal(hazards.add, RecordFilter(Hazards.KINDS))
            blocks = await self._destroyed(files, hazards, is_standby=was_standby(control))
            await self._write(files, blocks, hazards.init_forks)
            if as_primary:
                await note_sequences(self._data, hazards.sequences, was_standby=was_standby(control))
        if self._has_failed_before:
            self._sandbox.failed_start.unlink()

    def on_failed_start(self, error: EngineError) -> None:
        """If replay has failed, raise EngineKilled for a second start, and after that an error with advice."""
        if isinstance(error, EngineKilled):
            return
        self._sandbox.failed_start.touch()  # whatever the log says, because the user may have redirected it
        if not _REPLAY_FAILED.search(log := "\n".join(self._sandbox.log.last_lines())):
            return
        if not self._has_failed_before:
            raise EngineKilled(f"{error}. The next start searches all WAL for dropped relations") from error
        cause = " ".join("; ".join(_CAUSE.findall(log)[-2:]).split()) or self._sandbox.exit_reason()
        raise EngineError(
            f"PostgreSQL did not start, because its recovery has failed: {cause}."
            " Find the latest time for which `sixfold clone NAME --at TIME` succeeds, and return to it with"
            f" `sixfold backtrack`. The last checkpoint began at {self._checkpoint_time}"
        ) from error

    async def _destroyed(self, files: ReplayFiles, hazards: Hazards, *, is_standby: bool) -> list[Block]:
        """Return the blocks that need a placeholder."""
        if not (self._has_failed_before or await self._fails_on_missing(files, hazards, is_standby)):
            plan = ReplayPlan(end := hazards.stale_before, end)
            if hazards.owners:
                await files.read_wal(plan.add, RecordFilter(plan.KINDS, hazards.owners), end=end)
            return plan.destroyed
        # A standby admits clients from its minimum recovery point on, which a dropped database does not advance.
        unseen = files.recovery_point if is_standby else math.inf
        plan = ReplayPlan(unseen, math.inf if self._has_failed_before else unseen)
        await files.read_wal(plan.add, RecordFilter(plan.KINDS, owners=None))
        return plan.destroyed + await self._of_emptied_relations(files, plan)

    async def _fails_on_missing(self, files: ReplayFiles, hazards: Hazards, is_standby: bool) -> bool:
        """Return True in the cases where recovery does not skip the missing blocks of a dropped relation itself."""
        for block, is_read in hazards.reads_brin.items():
            if is_read and not any(await files.block(block)):
                return True  # `brin_xlog_insert_update` would crash
        return is_standby and hazards.drops_database

    async def _of_emptied_relations(self, files: ReplayFiles, plan: ReplayPlan) -> list[Block]:
        """Return the missing blocks of relations that have lost their first one, as in a rollback without a record.

        Any other relation that lacks a block was truncated or is damaged, which PostgreSQL must decide.
        """
        missing = []
        for relation, blocks in plan.kept.items():
            first = relation
            while first in plan.replaced:  # an earlier replay may have created it
                first = first._replace(number=first.number + 1)
            if not any((await files.block(first)).removeprefix(placeholder(first.number))):
                missing += [each for each in blocks if not any(await files.block(each))]
        return missing

    async def _write(
        self, files: ReplayFiles, blocks: list[Block], init_forks: Mapping[Block, bytes]
    ) -> None:
        empty = {block: row for block, row in init_forks.items() if not any(await files.block(block))}
        lines = "".join((*_placeholders(files, blocks), *_init_forks(files, empty)))
        command = (sys.executable, "-I", "-S", write_blocks.__file__, self._data.path)
        if lines and await output_of(*command, text=lines) is None:
            raise EngineError(f"the files in {self._data.path} cannot be changed")
        if blocks:
            names = sorted({files.locate(block)[0] for block in blocks})
            events.warning("recovery.placeholders_written", blocks=len(blocks), files=" ".join(names))


def _placeholders(files: ReplayFiles, blocks: Collection[Block]) -> Iterator[str]:
    """Yield input for write_blocks.py. PostgreSQL finds a relation's file only if all earlier ones are full."""
    size = files.blocks_per_file
    for last in {each._replace(number=end) for each in blocks for end in range(size - 1, each.number, size)}:
        name, part = files.locate(last)
        yield f"{name},{part.stop},{part.stop},\n"
    for block in sorted(blocks):
        name, part = files.locate(block)
        yield f"{name},{part.start},{part.stop},{placeholder(block.number).hex()}\n"


def _init_forks(files: ReplayFiles, rows: Mapping[Block, bytes]) -> Iterator[str]:
    for block, row in rows.items():
        page = sequence_page(row) if row else b""
        yield f"{files.locate(block)[0]},0,{len(page)},{page.hex()}\n"
