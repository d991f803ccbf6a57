"""Rules for a global database whose regions are all clusters of this deployment: its *local members*. Pure.

A member joins or leaves in one transaction, which changes the region states of all members. A secondary without
instances is *headless*. Nothing replicates to it, so its volume is replaced with a new fork of the primary's
before anything reads it.

Replaying the log instead would keep six copies of it for a cluster that may never run.
"""

from dataclasses import replace

from cluster import volume_names
from cluster.regions import Region, RegionState
from cluster.routing.endpoint import WRITER_ENDPOINT
from control_plane.state import rules
from control_plane.state.clusters import regions
from control_plane.state.clusters.cluster_specs import set_parameters
from control_plane.state.clusters.region_credentials import engine_authority, with_authority
from control_plane.state.state import State
from control_plane.state.volumes.backups import backup_of
from runtime.network.addresses import address_at, host_and_port
from volume.errors import InvalidRequest, VolumeBusy
from volume.ids import MAIN_VOLUME


def local_members(state: State, cluster: str) -> dict[str, str]:
    """Map the regions of the cluster's global database to their clusters; empty unless they are local members."""
    if (topology := state.region_state(cluster).topology) is None:
        return {}
    everyone = ((MAIN_VOLUME, state.main_region_state), *state.region_states)
    found = {it.own: name for name, it in everyone if it.topology and it.topology.id == topology.id}
    return found if len(found) > 1 else {}


def primary_of(state: State, cluster: str) -> str:
    """Return the local member that is the primary, even if the cluster has not learned of it yet; or else the cluster."""
    if not (members := local_members(state, cluster)):
        return cluster
    topologies = (regions.topology_of(state.region_state(each)) for each in members.values())
    return members.get(max(topologies, key=regions.rank).primary_term.primary, cluster)


def is_secondary(state: State, cluster: str) -> bool:
    if local_members(state, cluster):
        return primary_of(state, cluster) != cluster
    return state.region_state(cluster).follows


def is_headless(state: State, cluster: str) -> bool:
    return primary_of(state, cluster) != cluster and not state.instances_of(cluster)


def check_not_headless(state: State, cluster: str, action: str) -> None:
    """`action` is a verb such as "copy"."""
    if is_headless(state, cluster):
        raise InvalidRequest(
            f"cannot {action} {cluster}: it is a secondary region without instances, so it lacks the recent"
            f" commits of {primary_of(state, cluster)}; add an instance first"
        )


def check_can_be_headless(state: State, cluster: str, action: str) -> None:
    """Raise InvalidRequest unless this region of a global database may lose its last instance."""
    if primary_of(state, cluster) == cluster:
        raise InvalidRequest(
            f"{action}: a region of a global database needs an instance; run `sixfold regions remove` first"
        )
    if (backup := backup_of(state, cluster)) and backup.on:
        raise InvalidRequest(
            f"{action}: the backup of a secondary region needs an instance; turn it off first"
        )


def check_same_place(state: State, cluster: str, *, is_local: bool) -> None:
    """Raise InvalidRequest unless the cluster's other regions are where the new one will be.

    Another deployment could not reach local members at the addresses at which they reach each other.
    """
    if state.region_state(cluster).others and bool(local_members(state, cluster)) != is_local:
        place = "other deployments" if is_local else "its own deployment"
        how = "`sixfold regions follow`" if is_local else "CreateDBCluster"
        raise InvalidRequest(
            f"{cluster} has its regions in {place}: add another with {how}, or remove them first"
        )


def address_of(state: State, cluster: str) -> str:
    """Return the address at which instances reach the cluster endpoint. On several machines, each one relays it."""
    for each in state.endpoints:
        if (each.cluster, each.name) == (cluster, WRITER_ENDPOINT):
            return address_at("127.0.0.1", host_and_port(each.address)[1]) if state.machines else each.address
    raise InvalidRequest(f"{cluster} has no cluster endpoint: add a region with `sixfold regions follow`")


def add_secondary(state: State, cluster: str, region: str, primary: str, first: RegionState) -> State:
    """Make a new fork a headless secondary. `first` is the primary's state if it has never had another region."""
    check_same_place(state, primary, is_local=True)
    assert first.topology is not None
    state, own = _agreed(state, primary), first.topology.primary
    before = state.region_state(primary)
    new = Region(region, address_of(state, cluster), own.control)
    after = regions.joined(before if before.topology else first, new, own)
    state = regions.with_region_state(state, primary, after)
    joined = RegionState(after.others[-1].name, after.topology)
    state = regions.with_region_state(
        state, cluster, with_authority(state, joined, after.own, engine_authority(state))
    )
    return _agreed(state, primary)


def renew_volume(state: State, cluster: str, fork: str, mark: str) -> State:
    """Replace a headless secondary's volume with a fork that was made of the primary's under this mark.

    The fork continues the primary's database, so it has the same owner. With its own, the first switchover would
    disable jobs and subscriptions, as in a clone.
    """
    primary = primary_of(state, cluster)
    if regions.topology_of(state.region_state(primary)).mark != mark:
        raise VolumeBusy("the primary has just changed; try again")
    stale, window_s = volume_names.retired(cluster, 0), state.volume(cluster).window_s
    state = rules.delete_volume(rules.replace_volume(state, cluster, fork, stale, 0), stale)
    owner = state.record(primary).owner
    state = rules.change_record(state, state.volume(cluster).id, owner=owner, histories_used=0)
    return _agreed(rules.set_window(state, cluster, window_s), primary)


def detach(state: State, cluster: str, id: str, now_s: float) -> State:
    """Make a secondary an independent cluster. It gets its own owner, so it disables what belongs to the primary."""
    primary = primary_of(state, cluster)
    state = _agreed(state, primary)
    region, before = state.region_state(cluster).own, state.region_state(primary)
    own = regions.secondary_region(before, region)
    alone = regions.new_global_database(own, regions.topology_of(before).user, id, now_s)
    state = regions.with_region_state(state, cluster, alone)
    state = regions.with_region_state(state, primary, regions.without(before, region))
    volume = state.volume(cluster).id
    return rules.change_record(_agreed(state, primary), volume, owner=volume)


def share_admin(state: State, cluster: str) -> State:
    """Give all local members the cluster's master user and password, which each applies when it becomes the primary."""
    spec = state.spec(cluster)
    for each in local_members(state, cluster).values():
        state = set_parameters(state, each, replace(state.spec(each).options, admin=spec.options.admin))
        state = rules.change_spec(state, each, native_verifier=spec.native_verifier)
    return state


def with_present_addresses(state: State) -> State:
    """Correct the addresses of all local members, which change when a deployment moves to several machines."""
    for primary in {primary_of(state, name) for name, _ in state.region_states if local_members(state, name)}:
        state, members = _agreed(state, primary), local_members(state, primary)
        before = state.region_state(primary)
        known = regions.topology_of(before).regions
        addresses = {region: address_of(state, cluster) for region, cluster in members.items()}
        present = tuple(replace(each, sql=addresses.get(each.name, each.sql)) for each in known)
        if present != known and not before.follows:
            state = regions.with_region_state(state, primary, regions.revised(before, regions=present))
    return state


def _agreed(state: State, cluster: str) -> State:
    """Give all local members the newest topology that any of them has."""
    members = {each: state.region_state(each) for each in local_members(state, cluster).values()}
    for name, region_state in members.items():
        newest = max(map(regions.topology_of, members.values()), key=regions.rank)
        state = regions.with_region_state(state, name, regions.merge_topology(region_state, newest))
    return state
