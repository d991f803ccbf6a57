"""A serverless cluster pauses; the API, CloudWatch, the bill and the console show that; and only SQL wakes it."""

import json
import time
from contextlib import suppress

from tests.aws.aws_tools import refused
from tests.aws.browser import Browser
from tests.aws.data_tools import cluster_with_data_api

NAME = "elastic"
SCALING = "ServerlessV2ScalingConfiguration"


def described(rds, name=NAME):
    return rds.describe_db_clusters(DBClusterIdentifier=name)["DBClusters"][0]


def scale(rds, **scaling):
    return rds.modify_db_cluster(DBClusterIdentifier=NAME, **{SCALING: scaling})["DBCluster"][SCALING]


def billed(cluster):
    return json.loads(cluster.must("clusters", "bill", NAME, "--json"))["clusters"][0]


def highest(cloudwatch, metric):
    points = cloudwatch.get_metric_statistics(
        Namespace="AWS/RDS",
        MetricName=metric,
        Dimensions=[{"Name": "DBInstanceIdentifier", "Value": f"{NAME}-1"}],
        StartTime=time.time() - 3600,
        EndTime=time.time() + 60,
        Period=60,
        Statistics=["Maximum"],
    )["Datapoints"]
    return max((each["Maximum"] for each in points), default=0)


def answers(caller):
    with suppress(caller.client.exceptions.DatabaseResumingException):
        return caller.rows("SELECT 1") == [[1]]
    return False


def test_a_copy_has_the_capacity_of_its_request(cluster, rds):
    scaling = {"MinCapacity": 0.5, "MaxCapacity": 2, "SecondsUntilAutoPause": 300}
    source = {
        "SourceDBClusterIdentifier": "main",
        "RestoreType": "copy-on-write",
        "DBClusterIdentifier": "sized",
    }
    for words, wrong in {
        "above the maximum": {"MinCapacity": 3},
        "steps of 0.5": {"MaxCapacity": 1.2},
        "SecondsUntilAutoPause must be": {"SecondsUntilAutoPause": -1},
    }.items():
        with refused("InvalidParameterValue", words):
            rds.restore_db_cluster_to_point_in_time(**source, **{SCALING: scaling | wrong})
    rds.restore_db_cluster_to_point_in_time(**source, **{SCALING: scaling})
    assert described(rds, "sized")[SCALING] == scaling and SCALING not in described(rds, "main")
    cluster.must("clusters", "set", "sized", "--max-acu", "4")
    assert described(rds, "sized")[SCALING]["MaxCapacity"] == 4
    cluster.must("clusters", "delete", "sized")


def test_a_paused_cluster_is_seen_without_waking_and_woken_by_the_data_api(cluster, aws, rds, tmp_path):
    page = Browser(tmp_path)
    try:
        with cluster_with_data_api(aws, NAME, "postgresql") as caller:
            assert scale(rds, MinCapacity=2, MaxCapacity=4) == {"MinCapacity": 2, "MaxCapacity": 4}
            page.driver.get(cluster.must("console", "--print").strip())
            page.one(f'#tree a[href^="#cluster={NAME}&"]').click()
            page.sees("#chart-acus .value", "ACU")
            cluster.until(lambda: highest(aws("cloudwatch"), "ServerlessDatabaseCapacity") > 0)
            assert 0 < highest(aws("cloudwatch"), "ACUUtilization") <= 100

            assert scale(rds, MinCapacity=0, SecondsUntilAutoPause=2)["MaxCapacity"] == 4
            page.sees("#summary", "paused since")
            page.until(lambda: page.one("#chart-acus .value").text == "0 ACU")
            cluster.until(lambda: billed(cluster)["paused_seconds"] > 0)
            used = billed(cluster)["instances"][-1]
            assert (
                used["class"] == "db.serverless"
                and 0 < used["acu_seconds"] <= 4 * (used["seconds"] + 1) < 600
            )
            (instance,) = rds.describe_db_instances(DBInstanceIdentifier=f"{NAME}-1")["DBInstances"]
            assert (described(rds)["Status"], instance["DBInstanceStatus"]) == ("available", "available")
            assert described(rds)["Capacity"] == 0 and "Last resumed" not in page.one("#summary").text

            # Each client must have time to come back before the cluster pauses again.
            scale(rds, SecondsUntilAutoPause=300)
            with refused("DatabaseResumingException", "resuming"):
                caller.execute("SELECT 1")
            cluster.until(lambda: answers(caller))
            page.sees("#summary", "by the Data API")
            scale(rds, SecondsUntilAutoPause=2)
            page.sees("#summary", "paused since")
            page.screenshot("paused")
            scale(rds, SecondsUntilAutoPause=300)
            page.type("#statement", "SELECT 6 * 7")
            page.press("Run")
            page.sees("#results", "42")
    finally:
        page.driver.quit()
