"""Caches what the C search needs of a segment's layers. Collecting that for each read would cost more than a small read."""

from collections.abc import Sequence
from typing import Final

from storage_node.layers.coverage import LayerInfo
from storage_node.layers.layer_directory import LayerDirectory
from storage_node.layers.layer_file import LayerReader, SearchHandle

_HANDLE_BYTES: Final = 600


class SearchHandles:
    """The handles of the layers that the last read has searched. They count against the node's LayerCache."""

    def __init__(self, folder: LayerDirectory) -> None:
        self._folder = folder
        self._seen: object = None
        self._handles: Sequence[SearchHandle] = ()
        self._newest: object = None
        self._filtered: dict[LayerReader, SearchHandle] = {}
        """The handles with Bloom filters. Only the layers of the newest state have them."""

    def of(self, seen: Sequence[LayerInfo], newest: Sequence[LayerInfo]) -> Sequence[SearchHandle]:
        """Both arguments are results of `LayerMap.seen_at`, which returns the same object until the layers change."""
        if seen is self._seen:
            return self._handles
        readers, filtered = self._folder.readers, self._filtered
        if newest is not self._newest:
            current = (readers[info.name] for info in newest)
            filtered = {each: filtered.get(each) or each.filtered_handle() for each in current}
        handles = [filtered.get(readers[info.name]) or readers[info.name].search_handle for info in seen]
        size = sum(len(each.sparse) + _HANDLE_BYTES for each in handles)
        self._folder.cache.charge(self, size + sum(len(each.filters or b"") for each in filtered.values()))
        self._seen, self._handles, self._newest, self._filtered = seen, handles, newest, filtered
        return handles

    def release_memory(self) -> None:
        self._seen, self._handles, self._newest, self._filtered = None, (), None, {}
