"""The LSNs below which users cannot read a volume, although storage still has its pages. Pure.

The history of a prepared clone starts after its script, and every copy of that clone inherits the limit.
"""

import json
from dataclasses import replace
from typing import Final

from control_plane.state.model import ApiRecord, PlacedVolume
from control_plane.state.retention import VdlSample
from control_plane.state.state import State
from volume.errors import LsnCollected
from volume.ids import Lsn, VolumeId

_KEY: Final = "sixfold:history-starts"


def history_start(state: State, volume: VolumeId) -> Lsn:
    return Lsn(_starts(state).get(str(volume), 0))


def set_history_start(state: State, volume: VolumeId, lsn: Lsn) -> State:
    """Set a volume's limit, and remove those of deleted volumes."""
    if not lsn:
        return state
    live = {str(each.id) for each in state.volumes()}
    starts = {id: start for id, start in _starts(state).items() if id in live} | {str(volume): lsn}
    return replace(state, memos={**state.memos, _KEY: ApiRecord(_KEY, json.dumps(starts), 1)})


def inherit_history_start(state: State, fork: str) -> State:
    volume = state.volume(fork)
    assert volume.origin is not None
    return set_history_start(state, volume.id, history_start(state, volume.origin.source))


def check_readable(state: State, volume: PlacedVolume, lsn: Lsn) -> None:
    if lsn < history_start(state, volume.id):
        raise LsnCollected(f"the history of {volume.name} begins after the script of `--prepare`")


def readable_samples(state: State, volume: VolumeId) -> list[VdlSample]:
    start = history_start(state, volume)
    return [each for each in state.records[volume].moments if each.lsn >= start]


def _starts(state: State) -> dict[str, int]:
    return json.loads(state.memos[_KEY].json) if _KEY in state.memos else {}
