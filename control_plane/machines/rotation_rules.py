"""Rules for the rotation of the CAs or of the generated passwords. Pure.

A step is complete when every machine has confirmed it. All progress is in the metadata, so any leader continues it.

Cross-signing the new CA would need fewer steps, but the old key would remain trusted.
"""

import hashlib
from collections.abc import Collection
from dataclasses import replace

from cluster.security.passwords import check_chosen
from control_plane.pki.certificate_authority import pki_of, trusted_cas
from control_plane.state.models.pki import Rotation, RotationStep
from control_plane.state.state import State
from volume.errors import InvalidRequest


def check_not_rotating(state: State, action: str) -> None:
    if state.rotation is not None:
        command = "rotate-passwords" if state.rotation.step is RotationStep.PASSWORDS else "rotate-ca"
        raise InvalidRequest(
            f"cannot {action} during a rotation: complete it with `sixfold security {command}`"
        )


def with_chosen_password(new: Rotation, password: str, api_key_file: str) -> Rotation:
    """Make a rotation set this password, and keep the API's access key. Raises InvalidRequest."""
    check_chosen(password)
    return replace(new, password=password, api_key_file=api_key_file)


def start(state: State, new: Rotation, reporting: Collection[str]) -> State:
    """Start a rotation, or continue one of the same kind."""
    is_passwords = new.step is RotationStep.PASSWORDS
    if state.rotation is not None and is_passwords == (state.rotation.step is RotationStep.PASSWORDS):
        return replace(state, rotation=replace(state.rotation, pauses=new.pauses))
    check_not_rotating(state, "start another rotation")
    for name in (each.name for each in state.managed_machines()):
        if name not in reporting:
            raise InvalidRequest(f"nothing was changed, because {_unreachable(name)}")
    if state.writer_group:
        raise InvalidRequest(
            "nothing was changed, because the members of a multi-writer cluster cannot change their CA or passwords while they run"
        )
    if is_passwords and state.other_regions():
        raise InvalidRequest(
            "nothing was changed, because other regions log in with these passwords: docs/operate/rotation.md"
            " describes what you can change by hand"
        )
    if not state.etcd.authority:
        new = replace(new, etcd_authority="", etcd_key="")
    return replace(state, rotation=new, join_tokens=())


def step_id(state: State) -> str:
    """Return a name of the current step that no other step or rotation has."""
    assert state.rotation is not None
    return hashlib.sha256((step_cas(state) + state.rotation.replica_password).encode()).hexdigest()[:16]


def step_cas(state: State) -> str:
    return trusted_cas(state) if state.pki else ""


def pending(state: State) -> list[str]:
    """Return the machines that have not confirmed the current step."""
    rotation = state.rotation
    return [each.name for each in state.managed_machines() if rotation and each.name not in rotation.done]


def in_turn(state: State, reporting: Collection[str]) -> list[str]:
    """Return the machines that may perform the step now.

    A step of the CAs restarts a machine's etcd, so machines take turns, and only while no other one is down.
    """
    if state.rotation is None or state.rotation.step is RotationStep.PASSWORDS:
        return pending(state)
    return pending(state)[:1] if all(each.name in reporting for each in state.managed_machines()) else []


def obstacles(state: State, reporting: Collection[str]) -> list[str]:
    """Explain which unreachable machines keep the rotation from continuing."""
    return [_unreachable(each.name) for each in state.managed_machines() if each.name not in reporting]


def _unreachable(name: str) -> str:
    return f"{name} is unreachable: start it, or remove it with `sixfold machines remove {name} --lost`"


def confirm(state: State, machine: str, confirmed_id: str) -> State:
    """Record the step that a machine has completed, and begin the next step if no machine is left."""
    if (rotation := state.rotation) is None:
        return state
    if confirmed_id == step_id(state) and machine not in rotation.done:
        state = replace(state, rotation=(rotation := replace(rotation, done=(*rotation.done, machine))))
    if pending(state) or (rotation.pauses and rotation.step is RotationStep.TRUST):
        return state
    match rotation.step:
        case RotationStep.TRUST:
            return _signing_with_new_cas(state, rotation)
        case RotationStep.ISSUE:
            return replace(state, rotation=Rotation(RotationStep.DROP))
        case _:
            return replace(state, rotation=None)


def _signing_with_new_cas(state: State, new: Rotation) -> State:
    """Swap the new CAs with the old ones, whose keys are discarded."""
    pki, etcd = pki_of(state), state.etcd
    old = Rotation(RotationStep.ISSUE, authority=pki.authority)
    if new.etcd_authority:
        old = replace(old, etcd_authority=etcd.authority)
        etcd = replace(etcd, authority=new.etcd_authority, authority_key=new.etcd_key)
    return replace(state, pki=replace(pki, authority=new.authority, key=new.key), etcd=etcd, rotation=old)
