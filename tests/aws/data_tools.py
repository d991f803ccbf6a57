"""Shorthands for calls of the Data API."""

import json
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any

from tests.aws.aws_tools import wait

_KINDS = {
    bool: "booleanValue",
    int: "longValue",
    float: "doubleValue",
    str: "stringValue",
    bytes: "blobValue",
}


def parameters(**values):
    """A value may be a pair of a hint and a string."""
    listed = []
    for name, value in values.items():
        hint = {"typeHint": value[0]} if isinstance(value, tuple) else {}
        value = value[1] if hint else value
        field = {"isNull": True} if value is None else {_KINDS[type(value)]: value}
        listed.append({"name": name, "value": field} | hint)
    return listed


@dataclass(frozen=True)
class Caller:
    """A Data API client for one cluster and one secret, possibly inside a transaction."""

    client: Any
    secrets: Any
    name: str
    engine: str
    arns: dict
    extra: dict

    def execute(self, sql, **more):
        return self.client.execute_statement(**self.arns, **self.extra | more, sql=sql)

    def rows(self, sql, **values):
        records = self.execute(sql, parameters=parameters(**values)).get("records", [])
        return [
            [None if "isNull" in field else next(iter(field.values())) for field in row] for row in records
        ]

    def begin(self):
        begun = self.client.begin_transaction(**self.arns, **self.extra)
        return replace(self, extra=self.extra | {"transactionId": begun["transactionId"]})

    def commit(self):
        return self.client.commit_transaction(**self.arns, transactionId=self.extra["transactionId"])[
            "transactionStatus"
        ]

    def rollback(self):
        return self.client.rollback_transaction(**self.arns, transactionId=self.extra["transactionId"])[
            "transactionStatus"
        ]

    def with_secret(self, name, value):
        text = value if isinstance(value, str) else json.dumps(value)
        made = self.secrets.create_secret(Name=f"{self.name}/{name}", SecretString=text)
        return replace(self, arns=self.arns | {"secretArn": made["ARN"]})

    def sleep(self, seconds):
        return f"SELECT {'pg_sleep' if self.engine == 'postgresql' else 'sleep'}({seconds})"

    def sleepers(self):
        if self.engine == "postgresql":
            return self.rows("SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
        return self.rows("SELECT id FROM information_schema.processlist WHERE state = 'User sleep'")


def add_instance(rds, name, engine, instance):
    rds.create_db_instance(
        DBInstanceIdentifier=instance,
        DBClusterIdentifier=name,
        Engine=f"aurora-{engine}",
        DBInstanceClass="db.t4g.medium",
    )
    wait(rds, "db_instance_available", DBInstanceIdentifier=instance)


@contextmanager
def cluster_with_data_api(aws, name, engine):
    rds = aws("rds")
    made = rds.create_db_cluster(
        DBClusterIdentifier=name,
        Engine=f"aurora-{engine}",
        MasterUsername="boss",
        ManageMasterUserPassword=True,
        DatabaseName="shop",
        EnableHttpEndpoint=True,
    )["DBCluster"]
    arns = {"resourceArn": made["DBClusterArn"], "secretArn": made["MasterUserSecret"]["SecretArn"]}
    add_instance(rds, name, engine, f"{name}-1")
    yield Caller(aws("rds-data"), aws("secretsmanager"), name, engine, arns, {"database": "shop"})
    members = rds.describe_db_clusters(DBClusterIdentifier=name)["DBClusters"][0]["DBClusterMembers"]
    for each in sorted(members, key=lambda member: member["IsClusterWriter"]):
        rds.delete_db_instance(DBInstanceIdentifier=each["DBInstanceIdentifier"])
        wait(rds, "db_instance_deleted", DBInstanceIdentifier=each["DBInstanceIdentifier"])
    rds.delete_db_cluster(DBClusterIdentifier=name, SkipFinalSnapshot=True)
