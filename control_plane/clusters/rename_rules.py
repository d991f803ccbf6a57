"""Rules for renaming a cluster or an instance whose processes have stopped. Pure.

Each rule returns the next state, or raises InvalidRequest.
"""

from collections.abc import Sequence
from dataclasses import replace

from cluster import volume_names
from cluster.routing.endpoint import BUILT_IN_ENDPOINTS, WRITER_ENDPOINT, Endpoint
from cluster.routing.released_addresses import owner_name
from control_plane.machines.placement_rules import advertised_machine, ports_for
from control_plane.state import rules
from control_plane.state.clusters import operations
from control_plane.state.clusters.cluster_specs import check_cluster, check_instance_name
from control_plane.state.clusters.upgrades import has_work, upgrade_of
from control_plane.state.rules import check_no_regions
from control_plane.state.state import State
from control_plane.state.volumes.backups import backup_of
from control_plane.state.volumes.retention import is_pending
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME


def rename_cluster(state: State, old: str, new: str) -> State:
    _check_cluster_rename(state, old, new)
    for past in state.retired_volumes():
        if past.cluster == old:
            record = state.record(past.volume)
            state = replace(
                state, records={**state.records, record.volume.id: replace(record, left=(new, past.until_s))}
            )
            state = rules.rename(state, past.volume, volume_names.retired(new, past.until_s))
    state = rules.rename(state, old, new)
    return replace(
        state,
        instances=tuple(replace(it, cluster=new) if it.cluster == old else it for it in state.instances),
        endpoints=tuple(replace(it, cluster=new) if it.cluster == old else it for it in state.endpoints),
        backups=tuple(replace(it, cluster=new) if it.cluster == old else it for it in state.backups),
        upgrades=tuple(
            replace(it, cluster=new) if it.cluster == old else it
            for it in state.upgrades
            if it.cluster != new
        ),
        region_states=tuple((new if name == old else name, it) for name, it in state.region_states),
        api_records={
            key: replace(it, cluster=new) if it.cluster == old else it
            for key, it in state.api_records.items()
        },
    )


def move_cluster(state: State, name: str, planned: Sequence[Endpoint]) -> State:
    """Give a renamed cluster the addresses of its new name, so that clients of the old name do not reach it.

    `planned` are the built-in endpoints that a new cluster of this name would get.
    """
    own = [each for each in state.endpoints if each.cluster == name]
    writer = next((each.address for each in planned if each.name == WRITER_ENDPOINT), "")
    if writer and not state.machines:
        return _move_to_network(state, name, own, writer.rpartition(".")[0])
    state = rules.change_spec(rules.put_endpoints(state, planned), name, port=0)
    for each in own:
        if state.machines and each.name not in BUILT_IN_ENDPOINTS:
            state = rules.put_endpoints(state, [replace(each, address=_new_port(state, each, own))])
    return state


def _new_port(state: State, custom: Endpoint, released: Sequence[Endpoint]) -> str:
    taken = replace(state, endpoints=(*state.endpoints, *released))
    return advertised_machine(state).at_port(ports_for(taken, [owner_name(custom.cluster, custom.name)]))


def _move_to_network(state: State, name: str, endpoints: Sequence[Endpoint], network: str) -> State:
    """On loopback, all addresses of a cluster are in one network."""

    def moved(address: str) -> str:
        return f"{network}.{address.rpartition('.')[2]}"

    state = rules.put_endpoints(state, [replace(it, address=moved(it.address)) for it in endpoints])
    instances = [replace(it, address=moved(it.address), sql=moved(it.sql)) for it in state.instances_of(name)]
    return rules.put_nodes(state, (), instances)


def _check_cluster_rename(state: State, old: str, new: str) -> None:
    action = f"cannot rename {old}"
    _check_restartable(state, old, action)
    rules.check_name(new, action)
    for name in (old, new):
        operations.check_none_runs(state, name)
    for taken in (new, volume_names.creating(new), *volume_names.restoring_any(new)):
        rules.check_name_unused(state, taken, action)
    if MAIN_VOLUME in (old, new):
        raise InvalidRequest(f"{action}: the first cluster is always called {MAIN_VOLUME}")
    check_no_regions(state, old, action)
    if (backup := backup_of(state, old)) and backup.on:
        raise InvalidRequest(
            f"{action} while it is being backed up: turn its backup off, and on again afterwards"
        )
    sources = [state.volume(each) for each in (old, *state.earlier_volumes(old))]
    if any(is_pending(copy, source) for copy in state.volumes() for source in sources):
        raise InvalidRequest(f"{action}: a copy is still being created from it; try again")


def rename_instance(state: State, old: str, new: str) -> State:
    instance = state.instance(old)
    _check_restartable(state, instance.cluster, f"cannot rename {old}")
    check_instance_name(state, new)

    def renamed(id: str) -> str:
        return new if id == old else id

    record = state.record(instance.cluster)
    record = replace(
        record,
        volume=replace(record.volume, writer=renamed(record.volume.writer)),
        writer_terms=tuple(replace(each, writer=renamed(each.writer)) for each in record.writer_terms),
    )
    state = replace(
        state,
        records={**state.records, record.volume.id: record},
        instances=tuple(each for each in state.instances if each.id != old),
        endpoints=tuple(
            replace(each, only=tuple(map(renamed, each.only)), besides=tuple(map(renamed, each.besides)))
            for each in state.endpoints
        ),
        overrides=tuple(each for each in state.overrides if each.process != old),
        api_records={
            key: replace(it, instance=new) if it.instance == old else it
            for key, it in state.api_records.items()
        },
    )
    return rules.put_nodes(state, (), [replace(instance, id=new)])


def _check_restartable(state: State, cluster: str, action: str) -> None:
    check_cluster(state, cluster)
    if (upgrade := upgrade_of(state, cluster)) and has_work(state, upgrade):
        raise InvalidRequest(f"{action}: {cluster} is being upgraded; try again afterwards")
    if state.is_multi_writer(cluster):
        raise InvalidRequest(f"{action}: the volumes of a multi-writer cluster are named after its instances")
    for each in state.instances_of(cluster):
        if each.leaving or not each.machine:
            why = "is being removed; try again" if each.leaving else "is managed externally"
            raise InvalidRequest(f"{action}: {each.id} {why}")
