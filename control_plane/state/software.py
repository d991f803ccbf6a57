"""Rules for the engine version and the extension packages that were requested for a cluster. Pure.

The request is an API record, because older releases reject metadata with unknown fields. The binaries that run
follow the volume (db_instance/software.py).
"""

import json
from dataclasses import replace
from functools import lru_cache
from typing import Final, cast

from cluster.software import DEFAULT_SOFTWARE, Software, check_software
from control_plane.state.model import ApiRecord
from control_plane.state.state import State
from volume.typed_json import MALFORMED, as_json, typed

_REQUESTED: Final = "sixfold:software/"


def requested_software(state: State, cluster: str) -> Software:
    found = state.memos.get(_REQUESTED + cluster)
    return _parsed(found.json) if found else DEFAULT_SOFTWARE


def request_software(state: State, cluster: str, software: Software) -> State:
    """Replace the cluster's request. Its instances use it from the next start of their engine. Raises InvalidRequest."""
    check_software(state.engine_of(cluster), software)
    if software == requested_software(state, cluster):
        return state
    record = ApiRecord(_REQUESTED + cluster, as_json(software).decode(), 1, cluster)
    return replace(state, memos={**state.memos, record.key: record})


@lru_cache(maxsize=64)
def _parsed(text: str) -> Software:
    try:
        return cast(Software, typed(Software, json.loads(text)))
    except MALFORMED:
        return DEFAULT_SOFTWARE
