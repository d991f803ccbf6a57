"""Rules for prepared clones and for resets. Pure.

A script never runs in the clone that users connect to. It runs in a staging clone, and the clone's volume is a
fork of the result. So a script that fails or is interrupted changes nothing.
"""

from dataclasses import replace

from cluster.clone_records import SCRIPT_PREFIX, SOURCE_PREFIX, STAGING_PREFIX
from control_plane.state.backups import backup_of
from control_plane.state.fork_points import ANY_LSN
from control_plane.state.history_starts import history_start, set_history_start
from control_plane.state.model import ApiRecord
from control_plane.state.rules import check_no_regions
from control_plane.state.state import State
from volume.errors import InvalidRequest


def is_staging(state: State, name: str) -> bool:
    return STAGING_PREFIX + name in state.memos


def finish_clone(state: State, name: str, source: str) -> State:
    """If the new cluster is a copy of a staging clone, make it a prepared clone of that one's source."""
    if not is_staging(state, source):
        return state
    if original := state.source_of(source):
        record = ApiRecord(SOURCE_PREFIX + name, str(state.record(original).number), 1, name)
        state = replace(state, memos={**state.memos, record.key: record})
    return _hide_unprepared_history(state, name)


def check_resettable(state: State, name: str) -> None:
    refusal = f"cannot reset {name}"
    if not state.has_volume(name) or not state.is_cluster(name):
        raise InvalidRequest(f"{refusal}: no cluster has that name; `sixfold clusters` lists them")
    if not state.source_of(name):
        raise InvalidRequest(f"{refusal}: it is not a clone, or its source was deleted")
    if not state.writer_terms(name):
        raise InvalidRequest(f"{refusal}: it has never had a writer")
    check_no_regions(state, name, refusal)
    if (backup := backup_of(state, name)) and backup.on:
        raise InvalidRequest(f"{refusal}: its backup cannot continue with other data; turn it off first")


def reset_origin(state: State, name: str, staging: str) -> str:
    """Return the cluster or snapshot that a reset must fork. Raises InvalidRequest."""
    check_resettable(state, name)
    source = state.source_of(name)
    if staging and not (is_staging(state, staging) and state.source_of(staging) == source):
        raise InvalidRequest(f"cannot reset {name}: {staging} is not a staging clone of {source}")
    if not staging and SCRIPT_PREFIX + name in state.memos:
        raise InvalidRequest(f"cannot reset {name}: its script must run first; use `sixfold reset`")
    return staging or source


def finish_reset(state: State, name: str, staging: str) -> State:
    """Complete a reset, in the transaction that has replaced the cluster's volume.

    The database is a new copy, so it gets a new owner, and the writer disables its links to other servers.
    """
    record = state.record(name)
    state = replace(
        state, records={**state.records, record.volume.id: replace(record, owner=record.volume.id)}
    )
    return _hide_unprepared_history(state, name) if staging else state


def _hide_unprepared_history(state: State, name: str) -> State:
    volume = state.volume(name)
    assert volume.origin is not None
    for earlier in map(state.volume, state.earlier_volumes(name)):
        if not history_start(state, earlier.id):
            state = set_history_start(state, earlier.id, ANY_LSN)
    return set_history_start(state, volume.id, volume.origin.lsn)
