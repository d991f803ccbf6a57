"""Creates two Aurora clusters and uses their endpoints. Nothing here is specific to Sixfold."""

import json
from contextlib import suppress

import boto3
import psycopg

rds, secrets = boto3.client("rds"), boto3.client("secretsmanager")


def create_cluster(name, instances):
    aurora = {"DBClusterIdentifier": name, "Engine": "aurora-postgresql"}
    with suppress(rds.exceptions.DBClusterAlreadyExistsFault):
        rds.create_db_cluster(
            **aurora, DatabaseName="app", MasterUsername="app", ManageMasterUserPassword=True
        )
    for instance in (f"{name}-{number}" for number in range(1, instances + 1)):
        with suppress(rds.exceptions.DBInstanceAlreadyExistsFault):
            rds.create_db_instance(**aurora, DBInstanceIdentifier=instance, DBInstanceClass="db.r6g.large")
        waiting = {"Delay": 1, "MaxAttempts": 300}
        rds.get_waiter("db_instance_available").wait(DBInstanceIdentifier=instance, WaiterConfig=waiting)
    return rds.describe_db_clusters(DBClusterIdentifier=name)["DBClusters"][0]


def connect(cluster, endpoint):
    secret = secrets.get_secret_value(SecretId=cluster["MasterUserSecret"]["SecretArn"])
    login = json.loads(secret["SecretString"])
    return psycopg.connect(
        host=cluster[endpoint], port=5432, dbname="app", user=login["username"], password=login["password"]
    )


def show(cluster, endpoint):
    with connect(cluster, endpoint) as session:
        (is_reader,) = session.execute("SELECT pg_is_in_recovery()").fetchone()
    role = "a reader" if is_reader else "the writer"
    print(f"{cluster['DBClusterIdentifier']}: {endpoint} {cluster[endpoint]}:5432 leads to {role}")


print("moto has the VPC", boto3.client("ec2").describe_vpcs()["Vpcs"][0]["VpcId"])
orders, users = create_cluster("orders", instances=2), create_cluster("users", instances=1)
show(orders, "Endpoint")
show(orders, "ReaderEndpoint")
show(users, "Endpoint")
