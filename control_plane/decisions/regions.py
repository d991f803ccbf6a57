"""Decides which region of a global database is the primary. Pure.

Each rule returns the next region state, or raises InvalidRequest.

A switchover has one commit point: the old primary, which has stopped writing, records the next primary term.
Before that step no other region may write; after it the old primary may not. So an interruption never leaves
two primaries. A promotion needs no other region's consent. The old primary becomes a secondary as soon as it
learns of the higher term.
"""

from dataclasses import replace
from itertools import count
from typing import Any, Final

from control_plane.decisions.state import State
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME
from volume.regions import GlobalTopology, PrimaryTerm, Progress, Region, RegionState

REIGNS_KEPT: Final = 64
MAX_LAG_S: Final = (1.0, 86_400.0)
"""The range of the replica lag limit."""


def with_standing(state: State, standing: RegionState) -> State:
    """Store the region state.

    A secondary that becomes writable continues the primary's database, although its volume started as a copy.
    """
    if standing == state.standing:
        return state
    if state.standing.follows and not standing.follows:
        old = state.record(MAIN_VOLUME)
        new = replace(old, owner=0, histories_used=0, history=max(old.history, old.histories_used))
        state = replace(state, records={**state.records, old.volume.id: new})
    return replace(state, standing=replace(standing, serial=state.standing.serial + 1))


def charter_of(standing: RegionState) -> GlobalTopology:
    if standing.charter is None or not standing.others:
        raise InvalidRequest("this cluster has no other regions; create one with `sixfold follow`")
    return standing.charter


def founded(own: Region, user: str, id: str, now_s: float) -> RegionState:
    """Return the state of a new global database with one region."""
    return RegionState(
        own.name, GlobalTopology(id, (own,), (PrimaryTerm(1, id, own.name, now_s, begun=True),), user)
    )


def revised(standing: RegionState, **changes: Any) -> RegionState:
    charter = standing.charter
    assert charter is not None
    if standing.follows:
        raise InvalidRequest(
            f"{standing.own} is not the primary region: run this on {charter.primary.name}, at {charter.primary.sql}"
        )
    return replace(standing, charter=replace(charter, revision=charter.revision + 1, **changes))


def joined(standing: RegionState, new: Region, primary: Region) -> RegionState:
    """Append a region. It replaces a secondary with the same address."""
    assert standing.charter is not None
    known = standing.charter.regions if standing.others else (replace(primary, name=standing.own),)
    kept = [each for each in known if each.sql != new.sql or each.name == standing.own]
    if any(each.sql == new.sql for each in kept):
        raise InvalidRequest(
            f"{new.sql} is the address of {standing.own}: choose another --base-port or --own-url"
        )
    names = {each.name for each in kept}
    if new.name in names:
        raise InvalidRequest(f"a region named {new.name} already exists: choose another --name")
    name = new.name or next(name for number in count(2) if (name := f"region{number}") not in names)
    return revised(standing, regions=(*kept, replace(new, name=name)))


def follower(standing: RegionState, name: str) -> Region:
    """Return the secondary region with this name or, without a name, the only secondary."""
    charter_of(standing)
    found = [each for each in standing.others if name in ("", each.name)]
    if len(found) != 1:
        names = ", ".join(each.name for each in standing.others)
        raise InvalidRequest(f"{standing.own} is the primary: specify one of its secondary regions ({names})")
    return found[0]


def without(standing: RegionState, name: str) -> RegionState:
    charter, gone = charter_of(standing), follower(standing, name or standing.own)
    left = tuple(each for each in charter.regions if each != gone)
    return revised(standing, regions=left, max_lag_s=charter.max_lag_s if len(left) > 1 else 0.0)


def limited(standing: RegionState, max_lag_s: float) -> RegionState:
    charter_of(standing)
    if max_lag_s and not MAX_LAG_S[0] <= max_lag_s <= MAX_LAG_S[1]:
        raise InvalidRequest("the lag limit must be between 1 second and 1 day, or off")
    return revised(standing, max_lag_s=max_lag_s)


def paused(standing: RegionState) -> RegionState:
    if standing.follows or standing.pause or not charter_of(standing).reign.begun:
        raise InvalidRequest("a change of primary is already in progress: see `sixfold regions`")
    return replace(standing, pause=standing.serial + 1)


def resumed(standing: RegionState) -> RegionState:
    return replace(standing, pause=0)


def handed_over(standing: RegionState, pause: int, to: str, id: str, now_s: float) -> RegionState:
    """Commit a switchover. `pause` identifies the write pause in which the secondary had the whole log."""
    charter = charter_of(standing)
    if standing.pause != pause:
        raise InvalidRequest(f"{charter.reign.primary} became the primary in the meantime")
    reign = PrimaryTerm(charter.reign.term + 1, id, follower(standing, to).name, now_s)
    return resumed(revised(standing, reigns=(*charter.reigns, reign)[-REIGNS_KEPT:]))


def promoted(standing: RegionState, own: Progress, id: str, now_s: float) -> RegionState:
    """Promote this region.

    With two regions, the lag limit is removed: no secondary is left, so every commit would wait.
    """
    charter = charter_of(standing)
    if not standing.follows:
        raise InvalidRequest(f"{standing.own} is already the primary")
    if charter.region(standing.own) is None:
        raise InvalidRequest(
            f"{standing.own} was removed from the global database; run `sixfold leave` to let it accept writes"
        )
    if charter.reign.is_undecided:  # this region has no data of that term
        before, cut_s = charter.reigns[:-1], charter.reign.cut_s
    elif own.serves and own.complete_s:
        before, cut_s = charter.reigns, own.complete_s
    else:
        raise InvalidRequest(f"{standing.own} cannot become the primary now: {own.problem}")
    reigns = (*before, PrimaryTerm(charter.reign.term + 1, id, standing.own, now_s, cut_s))[-REIGNS_KEPT:]
    max_lag_s = charter.max_lag_s if len(standing.others) > 1 else 0.0
    return replace(standing, charter=replace(charter, reigns=reigns, max_lag_s=max_lag_s))


def served(standing: RegionState, mark: str, parting: str, user: str) -> RegionState:
    """Record that the primary's writer serves clients under this mark."""
    charter = standing.charter
    if charter is None or charter.mark != mark or (charter.reign.begun and charter.user == user):
        return standing
    reign = replace(charter.reign, begun=True, parting=charter.reign.parting or parting)
    return revised(standing, reigns=(*charter.reigns[:-1], reign), user=user)


def heard(standing: RegionState, told: GlobalTopology) -> RegionState:
    """Adopt another region's topology if it is newer. Of two promotions in one term, the later one wins."""
    own = standing.charter
    if own is None or own.id != told.id:
        raise InvalidRequest("the two regions do not belong to the same global database")
    if _rank(told) <= _rank(own):
        return standing
    shared = {each.id for each in own.reigns} & {each.id for each in told.reigns}
    cuts = [
        each.cut_s or each.since_s
        for each in (*own.reigns, *told.reigns)
        if each.id not in shared and each.term >= told.reigns[0].term
    ]
    return replace(standing, charter=told, pause=0, back_to_s=min(cuts, default=standing.back_to_s))


def _rank(charter: GlobalTopology) -> tuple[int, float, str, int]:
    return charter.reign.term, charter.reign.since_s, charter.reign.id, charter.revision


def way_back_s(standing: RegionState, tries: int) -> float:
    """Return the time to which a diverged region rewinds its volume for failback.

    Clocks may differ. A time that is too early is safe, and one that is too late is detected.
    """
    return standing.back_to_s - 0.25 * 4.0**tries


def refuse_backtrack(standing: RegionState, cluster: str) -> None:
    if cluster == MAIN_VOLUME and standing.others:
        raise InvalidRequest(
            f"cannot backtrack {cluster}: its secondary regions cannot be rewound. Get the old data with"
            " `sixfold clone NEW --at TIME`, or run `sixfold leave` in each secondary region first"
        )
