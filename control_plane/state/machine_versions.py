"""Rules for the version of Sixfold that each machine has reported last. Pure.

The versions are stored, so that a new leader also knows those of unreachable machines. They are an API record,
because older releases reject metadata with unknown fields.
"""

import json
from dataclasses import replace
from typing import Final

from cluster.versions import OLDER
from control_plane.state.model import ApiRecord
from control_plane.state.state import State

_KEY: Final = "sixfold:machine-versions"


def machine_versions(state: State) -> dict[str, str]:
    return dict(json.loads(state.memos[_KEY].json)) if _KEY in state.memos else {}


def record_version(state: State, machine: str, version: str) -> State:
    """Store a machine's version, and forget those of removed machines."""
    known = machine_versions(state) | {machine: version}
    versions = {each.name: known[each.name] for each in state.present_machines() if each.name in known}
    return replace(state, memos={**state.memos, _KEY: ApiRecord(_KEY, json.dumps(versions), 1)})


def older_machines(state: State) -> list[str]:
    """Return the machines that run an older release, or may do so because their version is unknown."""
    versions = machine_versions(state)
    return [
        it.name for it in state.present_machines() if it.arrived and versions.get(it.name, OLDER) == OLDER
    ]
