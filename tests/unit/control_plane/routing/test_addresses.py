"""An address that a client has kept leads to the same resource, or to none."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from api.arns import arn
from cluster.operations import Kind
from cluster.regions import Region
from cluster.routing.endpoint import GLOBAL_ENDPOINT, PRIMARY_REGION, Endpoint
from cluster.routing.ports import FIREWALL_PORTS
from control_plane.bootstrap import adopt
from control_plane.machines import loopback
from control_plane.machines.join_rules import found
from control_plane.machines.placement_rules import endpoints_for, port_of
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.routing.custom_endpoints import put_custom
from control_plane.routing.routing_table import RoutingTable
from control_plane.state import rules
from control_plane.state.addresses import with_released_addresses
from control_plane.state.api_records import fields_of, put_api_records
from control_plane.state.clusters import operations, regions
from control_plane.state.clusters.global_clusters import assign_global_hosts
from control_plane.state.models.core import ApiRecord
from control_plane.state.models.machines import Machine
from control_plane.state.models.operations import Operation
from proto.clusters_pb2 import ChangeClusterRequest, PutEndpointRequest
from proto.control_pb2 import DeleteClusterRequest
from runtime.network.endpoint_network import FIXED_PORTS_VARIABLE, NETWORK_VARIABLE
from sixfold.local.layout import cluster_spec
from tests.unit.control_plane.simulated_deployment import simulated

SPEC = cluster_spec(7000)
MACHINE = Machine("m1", "az1", "10.0.0.1", 7000)


@pytest.fixture
async def metadata():
    metadata = Metadata(SqliteStore(Path(":memory:")), with_released_addresses)
    await metadata.change(lambda state: rules.create_volume(adopt(state, SPEC), "main", 1 << 20))
    yield metadata
    await metadata.close()


async def create_and_delete(metadata, endpoints):
    before = metadata.known.endpoints
    await metadata.change(rules.put_endpoints, endpoints)
    await metadata.change(replace, endpoints=before)
    return endpoints[0].address


async def create_global(metadata, name, **fields):
    record = ApiRecord(arn("global-cluster", name), json.dumps(fields))
    state = await metadata.change(lambda state: assign_global_hosts(put_api_records(state, [record])))
    return state.api_records[record.key]


@pytest.mark.parametrize(
    ("variables", "networks"),
    [
        ({}, [1, 2, 1, 3, 4]),
        ({FIXED_PORTS_VARIABLE: "1"}, [1, 2, 1, 3, 4]),
        ({FIXED_PORTS_VARIABLE: "1", NETWORK_VARIABLE: "172.30.0.0/22"}, [1, 2, 1, 3, 2]),
    ],
)
async def test_another_cluster_gets_a_released_network_last(metadata, monkeypatch, variables, networks):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    for name, network in zip("abacd", networks, strict=True):
        endpoints = loopback.endpoints_for(metadata.known, name, 0)
        assert await create_and_delete(metadata, endpoints) == f"127.0.{network}.1:7000"


async def test_a_containers_ports_take_turns_and_temporary_clones_get_none(metadata, monkeypatch):
    monkeypatch.setenv(FIXED_PORTS_VARIABLE, "1")
    await metadata.change(operations.begin, Operation("1", Kind.TEMPORARY_CLONE, "t", 0))
    for name, network in zip("atbcdefghi", (1, 9, 2, 3, 4, 5, 6, 7, 8, 1), strict=True):
        endpoints = loopback.endpoints_for(metadata.known, name, 0)
        assert await create_and_delete(metadata, endpoints) == f"127.0.{network}.1:7000"


async def test_custom_and_global_endpoints_return_only_to_their_names(metadata):
    for name, number in zip("aba", (0, 1, 0), strict=True):
        custom = [it for it in put_custom(metadata.known, Endpoint(name, "")).endpoints if it.name == name]
        assert await create_and_delete(metadata, custom) == f"127.0.0.{200 + number}:7000"
        record = await create_global(metadata, name)
        assert fields_of(record)["Endpoint"] == f"127.0.0.{100 + number}"
        await metadata.change(put_api_records, [replace(record, json="")])


async def test_ports_are_reused_before_they_leave_the_firewalls_range(metadata):
    await metadata.change(found, MACHINE, metadata.known.shared)
    ports = [
        port_of(await create_and_delete(metadata, endpoints_for(metadata.known, f"c{number}", 0)))
        for number in range(90)
    ]
    assert len(set(ports[:75])) == 75 and max(ports) + 1 < 7000 + FIREWALL_PORTS


@simulated
async def test_a_new_clone_gets_no_port_of_a_deleted_one(world):
    deployment, addresses = await world.deploy(), []
    for name in "aba":
        await deployment.clone(name)
        clone = (await deployment.clusters())[name]
        addresses.append([clone.endpoint, clone.reader_endpoint, clone.instance[0].sql])
        await deployment.ask(DeleteClusterRequest(name=name))
        await deployment.restart_control_plane()
        await deployment.until_serving()
    first, other, again = addresses
    assert first[:2] == again[:2] and set(other).isdisjoint(first + again)


@simulated
async def test_the_endpoints_follow_a_swap_of_names(world):
    deployment = await world.deploy()

    async def addresses():
        return {
            name: (it.endpoint, it.reader_endpoint, *(each.address for each in it.custom_endpoint))
            for name, it in (await deployment.clusters()).items()
        }

    for name in ("live", "next"):
        await deployment.clone(name)
        await deployment.ask(PutEndpointRequest(cluster=name, endpoint={"name": "reports"}))
    await deployment.insert("new", "next")
    before = await addresses()
    await deployment.ask(ChangeClusterRequest(name="live", new_name="old"))
    assert set((await addresses())["old"]).isdisjoint(before["live"] + before["next"])
    await deployment.ask(ChangeClusterRequest(name="next", new_name="live"))
    await deployment.until_serving("live")
    assert (await addresses())["live"] == before["live"] and "new" in deployment.rows("live")


async def test_a_global_endpoint_never_leads_to_a_region_that_has_detached_itself(metadata):
    record = await create_global(metadata, "world", HasSource=True)

    async def target_after(region_state):
        await metadata.change(regions.with_region_state, "main", region_state)
        return [it.cluster for it in await RoutingTable(metadata).endpoints() if it.name == GLOBAL_ENDPOINT]

    east, west = (Region(name, f"{name}:1", f"{name}:2") for name in ("east", "west"))
    primary = regions.paused(
        regions.joined(regions.new_global_database(east, "user", "first", 1), west, east)
    )
    assert await target_after(primary) == ["main"]
    assert await target_after(regions.commit_switchover(primary, primary.pause, "west", "b", 2)) == [
        PRIMARY_REGION
    ]
    assert await target_after(regions.new_global_database(east, "user", "second", 3)) == []

    moved = assign_global_hosts(found(metadata.known, MACHINE, metadata.known.shared))
    assert fields_of(moved.api_records[record.key])["Endpoint"] is None
