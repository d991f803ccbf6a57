"""Rules for the engine version and the extension packages that were requested for a cluster. Pure.

The request is an API record, because older releases reject metadata with unknown fields. The binaries that run
follow the volume (db_instance/software.py), and another record remembers them for clusters without a running
instance.
"""

import json
from dataclasses import replace
from functools import lru_cache
from typing import Final

from cluster.aurora_versions import reported_version, series_in
from cluster.engine import EngineName
from cluster.protection import cluster_in_key, cluster_record
from cluster.software import DEFAULT_SERIES, DEFAULT_SOFTWARE, Software, check_software, series_of
from control_plane.state.model import ApiRecord
from control_plane.state.state import State, VolumeRecord
from volume.errors import InvalidRequest
from volume.ids import VolumeId
from volume.typed_json import MALFORMED, as_json, typed

_REQUESTED: Final = "sixfold:software/"
_RELEASE: Final = "sixfold:release/"


def requested_software(state: State, cluster: str) -> Software:
    found = state.memos.get(_REQUESTED + cluster)
    return _parsed(state.engine_of(cluster), found.json) if found else DEFAULT_SOFTWARE


def request_software(state: State, cluster: str, software: Software) -> State:
    """Replace the cluster's request. Its instances use it from the next start of their engine. Raises InvalidRequest."""
    check_software(state.engine_of(cluster), software)
    if software == requested_software(state, cluster):
        return state
    record = ApiRecord(_REQUESTED + cluster, as_json(software).decode(), 1, cluster)
    return replace(state, memos={**state.memos, record.key: record})


def record_release(state: State, volume: VolumeId, release: str) -> State:
    """Record the release that a writer runs on the volume."""
    record = ApiRecord(f"{_RELEASE}{volume}", json.dumps(release), 1)
    if state.memos.get(record.key) == record:
        return state
    return prune_releases(replace(state, memos={**state.memos, record.key: record}))


def prune_releases(state: State) -> State:
    """Forget the releases of volumes that have no record any more."""
    known = {f"{_RELEASE}{id}" for id in state.records}
    kept = {key: it for key, it in state.memos.items() if key in known or not key.startswith(_RELEASE)}
    return replace(state, memos=kept)


def known_version(state: State, name: str) -> str:
    """Return the release that ran last on a cluster's or snapshot's volume, or on the one that it was forked from.

    Before the first writer, return the requested version, which is empty for the default.
    """
    record: VolumeRecord | None = state.record(name)
    while record is not None:
        if found := state.memos.get(f"{_RELEASE}{record.volume.id}"):
            return found.json.strip('"')
        record = state.records.get(origin.source) if (origin := record.volume.origin) else None
    return requested_software(state, name).version


def misleading_label(state: State, name: str) -> str:
    """Return the `EngineVersion` that the API reports for the cluster, if another series runs; otherwise ""."""
    record = next((it.json for key, it in state.memos.items() if cluster_in_key(key) == name), "")
    if not record or not state.has_volume(name):
        return ""
    engine, version = state.engine_of(name), known_version(state, name)
    label = reported_version(engine, cluster_record(record), version)
    return "" if series_in(engine, label) == (series_of(engine, version) or DEFAULT_SERIES[engine]) else label


@lru_cache(maxsize=64)
def _parsed(engine: EngineName, text: str) -> Software:
    """Parse and validate a request, because any operator may write API records."""
    try:
        software: Software = typed(Software, json.loads(text))
        check_software(engine, software)
    except (*MALFORMED, InvalidRequest):
        return DEFAULT_SOFTWARE
    return software
