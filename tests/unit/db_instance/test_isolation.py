"""What the preloaded library and the instance let an isolated engine connect to."""

import os
import subprocess
import sys

import pytest

from cluster.assignment import Assignment
from cluster.engine import Database
from cluster.regions import Region, RegionState
from cluster.settings.parameters import Sibling
from control_plane.state.clusters.regions import new_global_database
from db_instance.assignment import own_destinations
from db_instance.engines.isolation import Isolation
from native import admission_library

_REACH_OWN_SERVERS = """
import socket
def attempt(family, kind, call):
    server, client = socket.socket(family, kind), socket.socket(family, kind)
    server.bind("" if family == socket.AF_UNIX else ("127.0.0.1", 0))
    if kind == socket.SOCK_STREAM:
        server.listen()
    try:
        call(client, server.getsockname())
    except PermissionError:
        return "refused"
    return "reached"
for family in socket.AF_INET, socket.AF_UNIX:
    print(attempt(family, socket.SOCK_STREAM, lambda it, to: it.connect(to)))
    print(attempt(family, socket.SOCK_DGRAM, lambda it, to: it.sendto(b"x", to)))
    print(attempt(family, socket.SOCK_DGRAM, lambda it, to: it.sendmsg([b"x"], [], 0, to)))
one, other = socket.socketpair()
one.sendmsg([b"x"])
socket.getaddrinfo("localhost", 1)
"""


@pytest.mark.skipif(not admission_library(), reason="needs the C library")
@pytest.mark.parametrize(("variables", "result"), [({}, "reached"), ({"ISOLATED": "1"}, "refused")])
def test_an_isolated_program_reaches_nothing_without_its_instance(variables, result):
    environment = {**os.environ, "LD_PRELOAD": admission_library(), **variables}
    done = subprocess.run(
        [sys.executable, "-Sc", _REACH_OWN_SERVERS],
        env=environment,
        text=True,
        capture_output=True,
        check=True,
    )
    assert done.stdout.split() == [result] * 6
    assert ("--no-isolated" in done.stderr) == bool(variables)


async def test_only_the_clusters_own_addresses_are_allowed():
    isolation = Isolation()
    isolation.allow(["127.0.0.12:5432", "localhost:6000"])
    isolation.token_port = 7000
    allowed = [("127.0.0.12", 5432), ("127.0.0.1", 6000), ("127.0.0.1", 7000)]
    for address in (*allowed, ("127.0.0.1", 5432), ("127.0.0.12", 6000), ("127.0.0.12", 7000)):
        assert await isolation.allows(*address) == (address in allowed)


def test_the_destinations_include_other_regions_but_no_dns_name_of_the_cluster():
    primary = new_global_database(Region("east", "10.0.0.9:5432", ""), "sixfold", "id", 0).topology
    assignment = Assignment(
        siblings=(Sibling("db1", "host1"),),
        reached_at=("10.0.0.1:5440", "host1:5441", "cluster.dev.sixfold.internal:5441"),
        database=Database(1, region_state=RegionState("west", primary)),
    )
    assert own_destinations(assignment) == ["10.0.0.1:5440", "host1:5441", "10.0.0.9:5432"]
