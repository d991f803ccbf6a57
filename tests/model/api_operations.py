"""The operations of the model-based test that only the RDS API has: renaming, proxies, passwords and secondaries."""

import json
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from typing import Any, Final
from urllib.parse import urlsplit

import psycopg
import pymysql
from botocore.exceptions import BotoCoreError, ClientError

from cluster.engine import EngineName
from runtime.network.addresses import address_at, host_and_port
from tests.harness.api_client import api_client
from tests.harness.dialects import ERRORS
from tests.model.deployment import Deployment, NotYet, eventually, rows_at
from tests.model.ledger import Violation, compare
from tests.model.operations import LONG_WEIGHTS, a_copy, operation
from tests.model.world import World
from volume.ids import MAIN_VOLUME

_API_ERRORS: Final = (BotoCoreError, ClientError)


def _patiently(kind: str, call: Callable[[], Any]) -> Any:
    def attempt() -> Any:
        try:
            return call()
        except _API_ERRORS as error:
            raise NotYet(error) from error

    return eventually(kind, attempt)


def _request(world: World, call: Callable[[], object], done: Callable[[], bool] = lambda: False) -> None:
    """Like `World.command`, for a request to the primary region's API. Only the crashes interrupt it."""
    world.log(f"  {world.primary.name}: the request of {world.step.operation}")
    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(call)
        if is_interrupted := world.step.interrupt and wait([first], world.step.after_s).not_done:
            world.log(f"    interrupted: {world.step.interrupt}")
            world.primary.crash(world.step.interrupt)
            world.recover(world.primary)
    if first.exception() and not is_interrupted:
        raise Violation(f"{world.step.operation} fails", str(first.exception()))
    if first.exception():
        _patiently(f"{world.step.operation} cannot be repeated", lambda: done() or call())


@operation(1, LONG_WEIGHTS)
def rename(world: World) -> None:
    """The cluster keeps its history, its proxy, its secret and its login, and gets the address of its new name."""
    region, old, new = world.primary, a_copy(world), world.new_name("renamed")
    call = partial(api_client(region).modify_db_cluster, DBClusterIdentifier=old, NewDBClusterIdentifier=new)
    if region.ledger.clusters[old].backup:
        try:
            call()
        except ClientError:
            return
        raise Violation("no refusal", "a cluster was renamed during its backup")
    _request(world, call, done=lambda: new in region.listed())
    region.ledger.clusters = {new if it == old else it: each for it, each in region.ledger.clusters.items()}
    if url := region.ledger.clusters[new].url:
        address = eventually("no status", lambda: region.json("status", "--cluster", new))["endpoint"]
        login = urlsplit(url).netloc.rpartition("@")[0]
        region.ledger.clusters[new].url = urlsplit(url)._replace(netloc=f"{login}@{address}").geturl()


@operation(1, LONG_WEIGHTS)
def proxy(world: World) -> None:
    """Give a cluster a proxy, which needs no gateway at the cluster endpoint."""
    region, rds = world.primary, api_client(world.primary)
    name, cluster = world.rng.choice(list(region.ledger.clusters.items()))
    if not cluster.proxy:
        named = {"DBProxyName": world.new_name("proxy")}
        family = "MYSQL" if region.engine is EngineName.MYSQL else "POSTGRESQL"
        made = rds.create_db_proxy(**named, EngineFamily=family, RoleArn="a" * 20, VpcSubnetIds=["a"])
        _request(
            world,
            partial(rds.register_db_proxy_targets, **named, DBClusterIdentifiers=[name]),
            done=lambda: bool(rds.describe_db_proxy_targets(**named)["Targets"]),
        )
        cluster.proxy = made["DBProxy"]["Endpoint"]
    if world.rng.random() < 0.5:
        region.succeed("clusters", "set", name, "--no-gateway")
    world.write(region, name)


@operation(1, LONG_WEIGHTS)
def rotate_password(world: World) -> None:
    region = world.primary
    name, cluster = world.rng.choice(list(region.ledger.clusters.items()))
    world.write(region, name)  # resumes it
    if not cluster.secret:
        found = api_client(region).modify_db_cluster(DBClusterIdentifier=name, ManageMasterUserPassword=True)
        cluster.secret = found["DBCluster"]["MasterUserSecret"]["SecretArn"]
    old, secrets = _login(region, cluster.secret), api_client(region, "secretsmanager")
    with world.under_load(region, name):
        token = str(uuid.uuid4())
        _request(world, partial(secrets.rotate_secret, SecretId=cluster.secret, ClientRequestToken=token))
    _check_secret(region, name)
    try:
        _connect_as(region, name, old).close()
    except ERRORS:
        return
    raise Violation("an old password works", name)


@operation(1, LONG_WEIGHTS)
def secondary_cluster(world: World) -> None:
    """A cluster gets a secondary in its own deployment, switches over and back, and detaches it without instances."""
    home, name, other = world.primary, a_copy(world), world.new_name("secondary")
    rds, named = api_client(home, region="eu-west-1"), {"GlobalClusterIdentifier": other}
    home.succeed("clusters", "set", name, "--min-acu", "0.5", "--no-gateway")
    world.write(home, name)
    engine = rds.create_global_cluster(**named, SourceDBClusterIdentifier=name)["GlobalCluster"]["Engine"]
    new, instance = {"DBClusterIdentifier": other, "Engine": engine}, {"DBInstanceIdentifier": f"{other}-1"}
    _request(world, partial(rds.create_db_cluster, **named, **new), done=lambda: other in home.listed())
    world.write(home, name)
    _request(
        world,
        partial(rds.create_db_instance, **new, **instance, DBInstanceClass="db.r6g.large"),
        done=lambda: bool(
            rds.describe_db_clusters(DBClusterIdentifier=other)["DBClusters"][0]["DBClusterMembers"]
        ),
    )
    for target in (other, name):
        home.wait_for_instances(target, home.ledger.clusters[name].rows)
        with world.under_load(home, name):
            _request(world, partial(rds.switchover_global_cluster, **named, TargetDbClusterIdentifier=target))
        world.write(home, name)
    rds.delete_db_instance(**instance)
    world.write(home, name)
    _request(
        world,
        partial(rds.remove_from_global_cluster, **named, DbClusterIdentifier=other),
        done=lambda: not home.json("regions", "--cluster", name)["members"],
    )
    home.succeed("instances", "add", "--cluster", other)
    compare(f"the detached {other}", home.ledger.clusters[name].rows, home.rows(other))
    home.succeed("clusters", "delete", other)
    rds.remove_from_global_cluster(**named, DbClusterIdentifier=name)
    rds.delete_global_cluster(**named)


def _login(region: Deployment, secret: str) -> dict[str, str]:
    secrets = api_client(region, "secretsmanager")
    found = json.loads(
        _patiently("no secret", partial(secrets.get_secret_value, SecretId=secret))["SecretString"]
    )
    return {"user": found["username"], "password": found["password"]}


def _connect_as(region: Deployment, name: str, login: dict[str, str]) -> Any:
    host, port = host_and_port(region.spec().endpoint_of(name))
    connect = (
        pymysql.connect if region.engine is EngineName.MYSQL else partial(psycopg.connect, dbname="main")
    )
    return connect(host=host, port=port, connect_timeout=5, **login)


def _check_secret(region: Deployment, name: str) -> None:
    login = _login(region, region.ledger.clusters[name].secret)
    eventually("the secret's password is refused", lambda: _connect_as(region, name, login).close())


def check_proxies_and_secrets(world: World) -> None:
    """Each proxy leads to its cluster, and each secret has its cluster's password. A secondary has no proxy."""
    for region in world.regions:
        for name, cluster in region.ledger.clusters.items():
            if cluster.paused or (name == MAIN_VOLUME and region is not world.primary):
                continue
            if cluster.proxy:
                address = address_at(cluster.proxy, host_and_port(region.spec().endpoint_of(name))[1])
                rows = eventually("no proxy", partial(rows_at, partial(region.connect, address)))
                compare(f"the proxy of {name}", cluster.rows, rows)
            if cluster.secret:
                _check_secret(region, name)
