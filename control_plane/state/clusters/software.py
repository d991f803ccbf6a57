"""Rules for the engine version and the extension packages that were requested for a cluster. Pure.

The binaries that run follow the volume (db_instance/management/software.py). The volume's record remembers their release for
clusters without a running instance.
"""

from cluster.engines.aurora_versions import reported_version, series_in
from cluster.engines.software import DEFAULT_SERIES, Software, check_software, series_of
from cluster.security.protection import cluster_in_key, cluster_record
from control_plane.state.rules import change_record, change_spec
from control_plane.state.state import State, VolumeRecord
from volume.ids import VolumeId


def request_software(state: State, cluster: str, software: Software) -> State:
    """Replace the cluster's request. Its instances use it from the next start of their engine. Raises InvalidRequest."""
    check_software(state.engine_of(cluster), software)
    return change_spec(state, cluster, software=software)


def record_release(state: State, volume: VolumeId, release: str) -> State:
    """Record the release that a writer runs on the volume."""
    return change_record(state, volume, release=release) if volume in state.records else state


def known_version(state: State, name: str) -> str:
    """Return the release that ran last on a cluster's or snapshot's volume, or on the one that it was forked from.

    Before the first writer, return the requested version, which is empty for the default.
    """
    record: VolumeRecord | None = state.record(name)
    while record is not None:
        if record.release:
            return record.release
        record = state.records.get(origin.source) if (origin := record.volume.origin) else None
    return state.spec(name).software.version


def misleading_label(state: State, name: str) -> str:
    """Return the `EngineVersion` that the API reports for the cluster, if another series runs; otherwise ""."""
    record = next((it.json for key, it in state.api_records.items() if cluster_in_key(key) == name), "")
    if not record or not state.has_volume(name):
        return ""
    engine, version = state.engine_of(name), known_version(state, name)
    label = reported_version(engine, cluster_record(record), version)
    return "" if series_in(engine, label) == (series_of(engine, version) or DEFAULT_SERIES[engine]) else label
