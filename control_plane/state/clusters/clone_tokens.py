"""Rules for clone tokens: their source, the clones that belong to them, and their limits. Pure.

A clone belongs to the tokens that have its creator's name and source, so a token can be replaced. A clone's own
name grants nothing. The checks raise NotAllowed, and let every caller without a scope pass.
"""

from collections import Counter
from typing import Final

from cluster import volume_names
from cluster.security.roles import CloneScope, Principal
from control_plane.state.access_tokens import LIFETIME_S_MAX
from control_plane.state.clusters.operations import running_on
from control_plane.state.rules import change_spec, cluster_of
from control_plane.state.state import State
from volume.errors import InvalidRequest, NotAllowed, no_such_cluster

CLONES_MAX: Final = 1000
RESETS_MAX: Final = 50
"""Each reset leaves a volume, which is kept for the retention window."""


def new_scope(state: State, source: str, max_clones: int, max_ttl_s: int) -> CloneScope:
    """Raises InvalidRequest."""
    if source not in state.named():
        raise InvalidRequest(no_such_cluster(source))
    if state.spec(source).is_staging:
        raise InvalidRequest(f"a script is still preparing {source}: choose the prepared clone instead")
    if not 0 < max_clones <= CLONES_MAX:
        raise InvalidRequest(f"a clone token must allow 1 to {CLONES_MAX} clones")
    if not 0 < max_ttl_s <= LIFETIME_S_MAX:
        raise InvalidRequest("the longest time to live must be between one second and one year")
    return CloneScope(state.record(source).number, max_clones, max_ttl_s)


def source_name(state: State, scope: CloneScope) -> str:
    """Return the current name of the token's source; empty if it was deleted."""
    return next((name for name, it in state.named().items() if it.number == scope.source_number), "")


def creator_of(who: Principal) -> tuple[str, int] | None:
    return (who.name, who.scope.source_number) if who.scope else None


def visible_clusters(state: State, who: Principal) -> set[str]:
    """Return the names of a clone token's source and clones."""
    assert who.scope is not None
    return {
        name
        for name, record in state.named().items()
        if record.spec.creator == creator_of(who) or record.number == who.scope.source_number
    }


def clone_counts(state: State) -> Counter[str]:
    """Count the clones by their token's name."""
    return Counter(each.spec.creator[0] for each in state.named().values() if each.spec.creator)


def check_source(state: State, who: Principal, source: str) -> None:
    if who.scope is None:
        return
    if not (allowed := source_name(state, who.scope)):
        raise NotAllowed(
            f"the source of the token {who.name} was deleted: ask an administrator for a new token"
        )
    if source != allowed:
        raise NotAllowed(f"the token {who.name} may clone only {allowed}: use `--cluster {allowed}`")


def check_origin(state: State, who: Principal, name: str) -> None:
    """Check what a reset has actually forked, because the source's name may have moved meanwhile."""
    if who.scope:
        origin = state.volume(name).origin
        check_source(state, who, cluster_of(state.records[origin.source]) if origin else "")


def check_owner(state: State, who: Principal, name: str) -> None:
    if who.scope and state.spec(name).creator != creator_of(who):
        raise NotAllowed(f"the token {who.name} has no clone named {name[:80]!r}")


def check_may_reset(state: State, who: Principal, name: str) -> None:
    check_owner(state, who, name)
    if who.scope and len(state.earlier_volumes(name)) >= RESETS_MAX:
        raise NotAllowed(f"{name} keeps the data of {RESETS_MAX} resets: delete it, and create it again")


def check_may_create(state: State, who: Principal, name: str, source: str) -> None:
    if who.scope is None:
        return
    check_source(state, who, source)
    if state.has_volume(volume_names.restoring(name)) or running_on(state, name):
        raise NotAllowed(f"a restore or an operation is using the name {name}: choose another one")
    if clone_counts(state)[who.name] >= who.scope.max_clones:
        raise NotAllowed(
            f"the token {who.name} has reached its limit of clones ({who.scope.max_clones}): delete one first"
        )


def allowed_ttl_s(who: Principal, ttl_s: int) -> int:
    """Return the time to live for a request. The clones of a clone token always expire."""
    if who.scope is None:
        return ttl_s
    if ttl_s > who.scope.max_ttl_s:
        raise NotAllowed(f"the token {who.name} allows a time to live of at most {who.scope.max_ttl_s} s")
    return ttl_s or who.scope.max_ttl_s


def record_creator(state: State, who: Principal, name: str) -> State:
    """Give a new clone to its token, in the transaction that names the clone.

    The checks are repeated, because other clones may have appeared, or the source's name may have moved.
    """
    if who.scope is None:
        return state
    check_may_create(state, who, name, state.source_of(name))
    return change_spec(state, name, creator=creator_of(who))
