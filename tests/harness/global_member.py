"""A member of a global cluster, as boto3 and SQL clients see it."""

from contextlib import suppress

import psycopg
import pymysql

ERRORS = (psycopg.Error, pymysql.Error)
PASSWORD = "the new password"


class Member:
    """One region's cluster of a global cluster. All of them, and their instances, have the same name."""

    def __init__(self, rds, name, engine, **given):
        self.rds, self.name, self.engine = rds, name, engine
        made = rds.create_db_cluster(
            DBClusterIdentifier=name, GlobalClusterIdentifier=name, Engine=engine, **given
        )
        self.described = made["DBCluster"]
        self.arn = self.described["DBClusterArn"]

    def add_instance(self):
        named = {"DBInstanceIdentifier": self.name}
        self.rds.create_db_instance(
            **named, DBClusterIdentifier=self.name, Engine=self.engine, DBInstanceClass="db.r6g.large"
        )
        self.rds.get_waiter("db_instance_available").wait(
            **named, WaiterConfig={"Delay": 0.25, "MaxAttempts": 400}
        )

    def connect(self, host="", password=PASSWORD):
        login = {"host": host or self.described["Endpoint"], "port": self.described["Port"], "user": "keeper"}
        login |= {"password": password, "autocommit": True, "connect_timeout": 5}
        if self.engine == "aurora-mysql":
            return pymysql.connect(**login, database="shop", read_timeout=30)
        return psycopg.connect(**login, dbname="shop")

    def sql(self, text, **how):
        with self.connect(**how) as session, session.cursor() as cursor:
            cursor.execute(text)
            return {each for (each,) in cursor.fetchall()} if cursor.description else set()

    def rows(self):
        """Return the rows in this region; none while it does not answer."""
        with suppress(*ERRORS):
            return self.sql("SELECT n FROM numbers", host=self.described["ReaderEndpoint"])
        return set()

    def is_connected(self):
        (found,) = self.rds.describe_global_clusters(GlobalClusterIdentifier=self.name)["GlobalClusters"]
        (own,) = (each for each in found["GlobalClusterMembers"] if each["DBClusterArn"] == self.arn)
        return found["Status"] == "available" and own.get("SynchronizationStatus") == "connected"
