"""Group commit for the metadata: stores concurrent changes with one write.

A write stores all protection groups of a volume. When a node is lost, many groups change at once, and a
write for each of them would have quadratic cost.
"""

import asyncio
from dataclasses import dataclass

from control_plane.metadata.metadata import Metadata
from control_plane.state.state import Rule, State
from volume.errors import VolumeError


@dataclass(eq=False, slots=True)
class _QueuedChange:
    """A queued change, with its outcome."""

    rule: Rule
    refusal: VolumeError | None = None
    stored: State | None = None


class ChangeBatcher:
    """A queue of metadata changes that are stored together."""

    def __init__(self, metadata: Metadata) -> None:
        self._metadata = metadata
        self._waiting: list[_QueuedChange] = []
        self._lock = asyncio.Lock()

    async def change(self, rule: Rule) -> State:
        """Like `Metadata.change`.

        The rule must be safe to retry: it runs again if another caller's write fails.
        """
        self._waiting.append(change := _QueuedChange(rule))
        try:
            await asyncio.sleep(0)  # lets other ready tasks queue their changes
            async with self._lock:
                if change.stored is None:
                    await self._store([each for each in self._waiting if each.stored is None])
        finally:
            self._waiting.remove(change)
        if change.refusal:
            raise change.refusal
        assert change.stored is not None
        return change.stored

    async def _store(self, queued: list[_QueuedChange]) -> None:
        def all_rules(state: State) -> State:
            for each in queued:
                try:
                    state, each.refusal = each.rule(state), None
                except VolumeError as error:
                    each.refusal = error
            return state

        stored = await self._metadata.change(all_rules)
        for each in queued:
            each.stored = stored
