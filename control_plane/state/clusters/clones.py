"""Rules for prepared clones, resets, logins and renewals. Pure.

A script never runs in the clone that users connect to. It runs in a staging clone, and the clone's volume is a
fork of the result. So a script that fails or is interrupted changes nothing.
"""

import json
from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from typing import Final

from cluster.security.clone_login import CloneLogin, check_login, new_login
from cluster.security.roles import Principal
from control_plane.state.access_tokens import AccessToken
from control_plane.state.clusters import clone_tokens
from control_plane.state.clusters.cluster_specs import check_not_idle, check_ttl, set_ttl
from control_plane.state.clusters.imports import check_no_import
from control_plane.state.rules import (
    HISTORIES_UNREPORTED,
    change_record,
    change_spec,
    check_no_regions,
    delete_volume,
)
from control_plane.state.state import State
from control_plane.state.volumes.backups import backup_of, needed_by_backups
from control_plane.state.volumes.fork_points import ANY_LSN
from control_plane.state.volumes.history_starts import history_start, set_history_start
from volume.errors import InvalidRequest
from volume.ids import Lsn, VolumeId

SCRIPT_LENGTH_MAX: Final = 256 * 1024
SCRIPTS_LENGTH_MAX: Final = 8 * 1024 * 1024
"""The limit for all scripts together. The whole metadata must fit into one etcd transaction."""

EARLIER_VOLUMES_MAX: Final = 50
"""Beyond this many, a reset deletes the clone's oldest volumes before their retention window ends."""

_DELETED_PER_RESET: Final = 2
"""Older releases had no limit, so a clone may have thousands."""

HISTORIES_AHEAD_MAX: Final = 64
"""PostgreSQL needs a file for each history number between its source's and its own, so resets cycle through this many.
A number returns after a dozen resets. Only a reader that has missed all of them could mistake it for its own."""


def set_script(state: State, name: str, script: str | None) -> State:
    """Store the script that every reset of the clone must run."""
    if state.spec(name).refresh and script != state.spec(name).prepare_script:
        # An operator may replace a script, but only an administrator may have a worker run one.
        raise InvalidRequest(
            f"cannot replace the script of {name} while it has a schedule: run"
            f" `sixfold clusters set {name} --refresh off` first"
        )
    length = len(json.dumps(script))
    if length > SCRIPT_LENGTH_MAX:
        raise InvalidRequest(f"a script has at most {SCRIPT_LENGTH_MAX // 1024} KiB")
    others = (it.spec.prepare_script for it in state.records.values() if it.volume.name != name)
    is_longer = length > len(json.dumps(state.spec(name).prepare_script))
    if is_longer and length + sum(len(json.dumps(each)) for each in others) > SCRIPTS_LENGTH_MAX:
        raise InvalidRequest(
            "the scripts of all prepared clones are too large together: delete a clone first"
        )
    if script is not None and state.spec(name).prepare_script is None:
        for earlier in state.earlier_volumes(name):  # also those whose history starts late for another reason
            state = set_history_start(state, state.volume(earlier).id, ANY_LSN)
    return change_spec(state, name, prepare_script=script)


def finish_clone(state: State, name: str, source: str) -> State:
    """If the new cluster is a copy of a staging clone, make it a prepared clone of that one's source."""
    if not state.spec(source).is_staging:
        return state
    if original := state.source_of(source):
        state = change_spec(state, name, source_number=state.record(original).number)
    return _hide_unprepared_history(state, name)


def set_login(state: State, name: str, login: CloneLogin | None, token: str = "") -> State:
    """Store the login, if there is one, and the ID of its token."""
    if login is None:
        return state
    if not (state.volume(name).origin or state.spec(name).source_number) or state.spec(name).is_staging:
        raise InvalidRequest(f"cannot set a login for {name}: it is not a clone that admits users")
    check_login(state.engine_of(name), login)
    return _with_login(state, name, login, token)


def _with_login(state: State, name: str, login: CloneLogin, token: str) -> State:
    """A new version of the parameters makes the instances apply and confirm it."""
    options = replace(state.spec(name).options, version=state.spec(name).options.version + 1)
    return change_spec(state, name, login=login, login_token=token, options=options)


def revoke_logins(state: State, tokens: Collection[AccessToken], password: str) -> State:
    """Replace the passwords that a holder of these tokens can derive with one that nobody knows.

    Earlier releases have not recorded a login's token, so the name of the clone's creator decides then.
    """
    ids, names = {each.id for each in tokens}, {each.name for each in tokens}
    for name, record in state.named().items():
        spec = record.spec
        is_derived = (
            spec.login_token in ids if spec.login_token else spec.creator and spec.creator[0] in names
        )
        if spec.login and is_derived:
            login = new_login(state.engine_of(name), spec.login.user, f"{password} {name}")
            state = _with_login(state, name, login, "")
    return state


def renew(
    state: State, who: Principal, name: str, source: str, ttl_s: int, login: CloneLogin | None, now_s: float
) -> State:
    """Renew a clone's time to live and password. A cluster that merely has the same name is refused."""
    clone_tokens.check_owner(state, who, name)
    is_chosen, ttl_s = bool(ttl_s), clone_tokens.allowed_ttl_s(who, ttl_s)
    spec, refusal = state.spec(name), f"cannot reuse {name}"
    if not (source and state.is_cluster(name) and state.source_of(name) == source) or spec.is_staging:
        raise InvalidRequest(f"{refusal}: it is not a clone of {source}")
    if spec.creator and not who.scope:
        raise InvalidRequest(f"{refusal}: it belongs to the token {spec.creator[0]}")
    if ttl_s and not spec.expires_s:
        raise InvalidRequest(f"{refusal} with a time to live: it is meant to be kept")
    if login and (spec.login is None or spec.login.user != login.user):
        raise InvalidRequest(f"{refusal}: it was not created with that --login; delete it first")
    check_not_idle(state, name)
    if ttl_s and now_s + ttl_s > spec.expires_s:
        state = set_ttl(state, name, ttl_s, now_s)
    elif is_chosen:  # `set_ttl` would also shorten the life of other users' copies of it
        check_ttl(ttl_s)
        state = change_spec(state, name, expires_s=now_s + ttl_s)
    return set_login(state, name, login, who.key_id)


def check_resettable(state: State, name: str) -> None:
    _check_replaceable(state, name)
    if not state.source_of(name):
        raise InvalidRequest(
            f"cannot reset {name}: it is not a clone, or its source was deleted. --from takes the data of a clone"
        )


def check_resettable_from(state: State, name: str, source: str) -> None:
    """Raise InvalidRequest unless the cluster may take over the data of this cluster or snapshot."""
    _check_replaceable(state, name)
    check_no_import(state, name)
    refusal = f"cannot reset {name} from {source}"
    if source == name or source not in state.named() or state.spec(source).is_staging:
        raise InvalidRequest(f"{refusal}: name another cluster or a snapshot; `sixfold clusters` lists them")
    own, others = _lineage(state, name), _lineage(state, source)
    if own[-1] != others[-1]:
        raise InvalidRequest(f"{refusal}: they are not copies of the same cluster, or that one was deleted")
    if state.spec(name).prepare_script is not None:
        raise InvalidRequest(f"{refusal}: the script of {name} must run on all of its data")
    if state.record(source).history_start and not state.record(name).history_start:
        raise InvalidRequest(
            f"{refusal}: the history of {source} is hidden, as after `--prepare`, so {name} could never have a"
            " backup again"
        )
    for clone in others:
        if clone not in own and (login := state.spec(clone).login):
            raise InvalidRequest(
                f"{refusal}: {login.user} has a password there that is only meant for {clone}"
            )


def _lineage(state: State, name: str) -> list[str]:
    """Return the name, its source, that one's source, and so on."""
    names = [name]
    while (source := state.source_of(names[-1])) and source not in names:
        names.append(source)
    return names


def _check_replaceable(state: State, name: str) -> None:
    refusal = f"cannot reset {name}"
    if not state.has_volume(name) or not state.is_cluster(name):
        raise InvalidRequest(f"{refusal}: no cluster has that name; `sixfold clusters` lists them")
    if not state.writer_terms(name):
        raise InvalidRequest(f"{refusal}: it has never had a writer")
    check_no_regions(state, name, refusal)
    if (backup := backup_of(state, name)) and backup.on:
        raise InvalidRequest(f"{refusal}: its backup cannot continue with other data; turn it off first")


def reset_origin(state: State, name: str, staging: str) -> str:
    """Return the cluster or snapshot that a reset must fork. Raises InvalidRequest."""
    check_resettable(state, name)
    source = state.source_of(name)
    if staging and not (state.spec(staging).is_staging and state.source_of(staging) == source):
        raise InvalidRequest(f"cannot reset {name}: {staging} is not a staging clone of {source}")
    if not staging and state.spec(name).prepare_script is not None:
        raise InvalidRequest(f"cannot reset {name}: its script must run first; use `sixfold clusters reset`")
    return staging or source


def finish_reset(state: State, name: str, staging: str) -> State:
    """Complete a reset, in the transaction that has replaced the cluster's volume.

    The database is a new copy, so it gets a new owner, and the writer disables its links to other servers.
    """
    record = state.record(name)
    assert record.volume.origin is not None
    # A snapshot has no history numbers, but the clone's first volume has started with those of its data.
    first, source = state.records[VolumeId(record.number)], state.records[record.volume.origin.source]
    base, used = max(first.history, source.last_history), record.histories_used
    if base and used > base + HISTORIES_AHEAD_MAX:
        used = base + HISTORIES_UNREPORTED
    state = change_record(state, record.volume.id, owner=record.volume.id, histories_used=used)
    return _delete_oldest_volumes(_hide_unprepared_history(state, name) if staging else state, name)


def _delete_oldest_volumes(state: State, name: str) -> State:
    earlier = list(map(state.volume, state.earlier_volumes(name)))
    with suppress(InvalidRequest):  # a copy is still being created from one, so a later reset deletes it
        for at, oldest in enumerate(earlier[:-EARLIER_VOLUMES_MAX][:_DELETED_PER_RESET]):
            if oldest.id in needed_by_backups(state) or (following := earlier[at + 1]).origin is None:
                break
            # A search for the deleted volume's times would find the history that the next one has inherited.
            start = max(history_start(state, following.id), Lsn(following.origin.lsn + 1))
            state = set_history_start(delete_volume(state, oldest.name), following.id, start)
    return state


def _hide_unprepared_history(state: State, name: str) -> State:
    volume = state.volume(name)
    assert volume.origin is not None
    for earlier in map(state.volume, state.earlier_volumes(name)):
        if not history_start(state, earlier.id):
            state = set_history_start(state, earlier.id, ANY_LSN)
    return set_history_start(state, volume.id, volume.origin.lsn)
