"""Runs in the application's container of examples/compose/, after its app.py. neighbours.py starts it."""

import json
import time

import boto3
import psycopg

rds = boto3.client("rds")


def until(condition):
    deadline_s = time.monotonic() + 120
    while True:
        try:
            assert condition()
            return
        except (AssertionError, psycopg.OperationalError):
            if time.monotonic() > deadline_s:
                raise
        time.sleep(0.2)


def describe(name):
    return rds.describe_db_clusters(DBClusterIdentifier=name)["DBClusters"][0]


def login_of(name):
    arn = describe(name)["MasterUserSecret"]["SecretArn"]
    secret = json.loads(boto3.client("secretsmanager").get_secret_value(SecretId=arn)["SecretString"])
    return {"user": secret["username"], "password": secret["password"]}


def value(host, query, port=5432, **login):
    with psycopg.connect(host=host, port=port, dbname="postgres", connect_timeout=20, **login) as session:
        return session.execute(query).fetchone()[0]


def needs_password(host, port=5432):
    try:
        value(host, "SELECT 1", port, user="sixfold", password="wrong")
    except psycopg.OperationalError as error:
        return "password authentication failed" in str(error)
    raise SystemExit(f"{host} has admitted the superuser without a password")


def check_every_address():
    orders, login = describe("orders"), login_of("orders")
    custom = rds.create_db_cluster_endpoint(
        DBClusterIdentifier="orders", DBClusterEndpointIdentifier="reports", EndpointType="READER"
    )["Endpoint"]
    until(lambda: value(custom, "SELECT pg_is_in_recovery()", **login))
    instances = [
        it for it in rds.describe_db_instances()["DBInstances"] if it["DBClusterIdentifier"] == "orders"
    ]
    hosts = sorted(each["Endpoint"]["Address"] for each in instances)
    for host in hosts:
        assert value(host, "SELECT aurora_db_instance_identifier()", **login) == host
    for host in (orders["Endpoint"], orders["ReaderEndpoint"], custom, *hosts):
        assert needs_password(host), host
    assert needs_password(describe("main")["Endpoint"], describe("main")["Port"])


def check_failover():
    orders, login, query = describe("orders"), login_of("orders"), "SELECT aurora_db_instance_identifier()"
    writer = value(orders["Endpoint"], query, **login)
    rds.failover_db_cluster(DBClusterIdentifier="orders")
    until(lambda: value(orders["Endpoint"], query, **login) != writer)
    until(lambda: value(orders["ReaderEndpoint"], query, **login) == writer)


def check_proxy():
    proxy = rds.create_db_proxy(
        DBProxyName="pool", EngineFamily="POSTGRESQL", RoleArn="a" * 20, VpcSubnetIds=["a"]
    )
    rds.register_db_proxy_targets(DBProxyName="pool", DBClusterIdentifiers=["users"])
    until(lambda: value(proxy["DBProxy"]["Endpoint"], "SELECT true", **login_of("users")))
    assert needs_password(proxy["DBProxy"]["Endpoint"])


def check_gateway():
    scaling = {"MinCapacity": 0, "MaxCapacity": 4}
    rds.create_db_cluster(
        DBClusterIdentifier="pausing",
        Engine="aurora-postgresql",
        MasterUsername="app",
        ManageMasterUserPassword=True,
        EnableIAMDatabaseAuthentication=True,
        ServerlessV2ScalingConfiguration=scaling,
    )
    rds.create_db_instance(
        DBClusterIdentifier="pausing",
        DBInstanceIdentifier="pausing-1",
        Engine="aurora-postgresql",
        DBInstanceClass="db.serverless",
    )
    host, login = describe("pausing")["Endpoint"], login_of("pausing")
    until(lambda: value(host, "SELECT true", **login))
    assert needs_password(host)
    with psycopg.connect(host=host, dbname="postgres", **login) as session:
        session.execute("CREATE ROLE jane LOGIN; GRANT rds_iam TO jane")
    token = rds.generate_db_auth_token(host, 5432, "jane")
    until(
        lambda: value(host, "SELECT current_user", user="jane", password=token, sslmode="require") == "jane"
    )


check_every_address()
check_failover()
check_proxy()
check_gateway()
print("passed")
