"""The state in a store: JSON under the keys `nodes`, `instances`, `endpoints` and `volume/ID`.

A dataclass is stored by the names of its fields. So a new field with a default needs no migration; a renamed one does.
"""

import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from control_plane.decisions.state import State, VolumeRecord
from volume.errors import UnknownFormat
from volume.typed_json import MALFORMED, as_json, as_object, typed

_VOLUME: Final = "volume/"


def encode_changes(old: State, new: State) -> dict[str, bytes]:
    before = _by_key(old)
    return {
        key: as_json(value)
        for key, value in _by_key(new).items()
        if value is not before.get(key) and value != before.get(key)
    }


def decode(stored: Mapping[str, bytes]) -> State:
    try:
        found = {key: json.loads(value) for key, value in stored.items()}
        records = [typed(VolumeRecord, found.pop(key)) for key in stored if key.startswith(_VOLUME)]
        state: State = typed(State, found)
    except MALFORMED as error:
        raise UnknownFormat(f"read the metadata: damaged, or of a later release: {error!r}") from error
    return replace(state, records=dict(sorted((each.volume.id, each) for each in records)))


def _by_key(state: State) -> dict[str, Any]:
    parts = as_object(state)
    return {f"{_VOLUME}{id}": record for id, record in parts.pop("records").items()} | parts
