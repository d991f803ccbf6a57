"""Adds protection groups to a volume that is open for writing."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from runtime.logs import get_logger
from volume.errors import VolumeError
from volume.ids import LSN_ZERO, GroupId
from volume.limits import PAGE_SIZE_BYTES, VOLUME_BYTES_MAX
from volume_client.control_client import VolumeControl, VolumeLayout
from volume_client.lifetime import Lifetime
from volume_client.writing.durable_frontier import DurableFrontier
from volume_client.writing.storage_nodes import StorageNodes

events = get_logger("volume_client.volume")

_SPARE_FROM_GROUPS: Final = 64
"""A volume of this size keeps a spare group. The time to add one grows with its record in the metadata."""


class Growth:
    """The size of a volume. Commits continue while a group is added."""

    def __init__(
        self,
        layout: VolumeLayout,
        control: VolumeControl,
        frontier: DurableFrontier,
        nodes: StorageNodes,
        lifetime: Lifetime,
    ) -> None:
        self._epoch = layout.epoch
        self._pages_per_group = layout.pages_per_group
        self._control = control
        self._groups = frontier.groups
        self._nodes = nodes
        self._lifetime = lifetime
        self._growing = asyncio.Lock()

    @property
    def size_pages(self) -> int:
        return len(self._groups) * self._pages_per_group

    async def grow(self, pages: int) -> None:
        """Add protection groups until the volume has at least this many pages."""
        if pages <= self.size_pages:  # a spare group that is being added delays nobody
            return
        async with self._growing:
            while self.size_pages < pages:
                await self._lifetime.retry(f"grow to {pages} pages", self._add_group)

    def grow_soon(self, pages: int) -> int:
        """`grow` in the background. Return the present number of pages."""

        async def grow() -> None:
            with suppress(VolumeError):  # the volume is lost
                await self.grow(pages)

        if self.size_pages < pages and not self._growing.locked():
            self._lifetime.spawn(grow())
        return self.size_pages

    def keep_spare(self, written: Iterable[int]) -> None:
        """Add a group in the background once a large volume has begun to use its last one."""
        if len(self._groups) >= _SPARE_FROM_GROUPS and max(written) > self.size_pages - self._pages_per_group:
            self.grow_soon(min(self.size_pages + 1, VOLUME_BYTES_MAX // PAGE_SIZE_BYTES))

    async def _add_group(self) -> None:
        group = GroupId(len(self._groups))
        layout = await self._control.add_group(group, self._epoch)
        self._nodes.add_group(group, layout.groups[group], LSN_ZERO)
        events.info("volume.grown", group=group)
