"""A cluster with a writer and a reader, made through the API, for tests of what its engine does."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import psycopg

from tests.harness.real_cluster import Cluster

ADMIN: Final = "boss"
PASSWORD: Final = "it's a $ecret \\ %s"


class OwnCluster:
    """A cluster that a test has created through the RDS API, with its instances."""

    def __init__(self, cluster: Cluster, rds: Any, name: str, instances: list[str]) -> None:
        self.cluster, self.rds, self.name, self.instances = cluster, rds, name, instances

    def described(self) -> dict[str, Any]:
        return self.rds.describe_db_clusters(DBClusterIdentifier=self.name)["DBClusters"][0]

    def hosts(self) -> list[str]:
        found = (self.rds.describe_db_instances(DBInstanceIdentifier=each) for each in self.instances)
        return [each["DBInstances"][0]["Endpoint"]["Address"] for each in found]

    def writer(self) -> str:
        members = self.described()["DBClusterMembers"]
        return next((each["DBInstanceIdentifier"] for each in members if each["IsClusterWriter"]), "")

    def reports(self) -> list[dict[str, Any]]:
        """The instances in `status`. The command lists none if the control plane needs two seconds, so this retries."""
        found: dict[str, Any] = {}

        def is_complete() -> bool:
            found.update(json.loads(self.cluster.must("status", "--json", "--cluster", self.name)))
            return found["control_plane"] != "down"

        self.cluster.until(is_complete)
        assert len(found["instances"]) == len(self.instances)
        return found["instances"]

    def until_available(self) -> None:
        for each in self.instances:
            self.cluster.until(
                lambda name=each: self.state_of(name) in ("available", "incompatible-parameters")
            )

    def state_of(self, instance: str) -> str:
        return self.rds.describe_db_instances(DBInstanceIdentifier=instance)["DBInstances"][0][
            "DBInstanceStatus"
        ]

    def modify(self, **changes: Any) -> None:
        self.rds.modify_db_cluster(DBClusterIdentifier=self.name, ApplyImmediately=True, **changes)
        self.until_available()

    def choose(self, **settings: str) -> None:
        """Set these parameters, and reset all others."""
        group = {"DBClusterParameterGroupName": self.name}
        self.rds.reset_db_cluster_parameter_group(**group, ResetAllParameters=True)
        parameters = [
            {"ParameterName": name, "ParameterValue": value, "ApplyMethod": "immediate"}
            for name, value in settings.items()
        ]
        if parameters:
            self.rds.modify_db_cluster_parameter_group(**group, Parameters=parameters)
        self.until_available()

    def reboot(self) -> None:
        for each in self.instances:
            self.rds.reboot_db_instance(DBInstanceIdentifier=each)
            self.until_available()

    def fail_over(self) -> None:
        self.cluster.must("failover", "--cluster", self.name)
        self.until_available()

    def sql(self, text: str, host: str = "", **login: str) -> Any:
        """The first value that PostgreSQL answers."""
        found = self.described()
        usual = {"user": ADMIN, "password": PASSWORD, "dbname": "shop", "port": found["Port"]}
        with psycopg.connect(host=host or found["Endpoint"], autocommit=True, **usual | login) as session:
            cursor = session.execute(text)
            return cursor.fetchall()[0][0] if cursor.description else None


@contextmanager
def own_cluster(
    cluster: Cluster, rds: Any, name: str, engine: str, family: str, instances: int = 2
) -> Iterator[OwnCluster]:
    own = OwnCluster(cluster, rds, name, [f"{name}-{number + 1}" for number in range(instances)])
    group = {"DBClusterParameterGroupName": name}
    rds.create_db_cluster_parameter_group(**group, DBParameterGroupFamily=family, Description="tests")
    account = {"MasterUsername": ADMIN, "MasterUserPassword": PASSWORD, "DatabaseName": "shop"}
    rds.create_db_cluster(DBClusterIdentifier=name, Engine=engine, **account, **group)
    for each in own.instances:
        rds.create_db_instance(
            DBInstanceIdentifier=each, DBClusterIdentifier=name, Engine=engine, DBInstanceClass="db.r6g.large"
        )
    own.until_available()
    yield own
    cluster.must("clusters", "delete", name)
