"""Load shows up on the bill and in CloudWatch, and a killed control plane counts nothing twice."""

import json
import time
from decimal import Decimal

import boto3
import botocore.session
import pytest

from tests.aws.aws_tools import client_of, refused

ROWS = 300
OF_CLUSTER = [{"Name": "DBClusterIdentifier", "Value": "billed"}]


def billed(cluster, name="billed"):
    (found,) = json.loads(cluster.must("clusters", "bill", name, "--json"))["clusters"]
    return found


def query(metric, stat="Sum", dimensions=OF_CLUSTER, **more):
    named = {"Namespace": "AWS/RDS", "MetricName": metric, "Dimensions": dimensions}
    return {"Id": metric.lower(), "MetricStat": {"Metric": named, "Period": 60, "Stat": stat} | more}


def lately():
    return {"StartTime": time.time() - 3600, "EndTime": time.time() + 3600}


def values(cloudwatch, *asked, **more):
    reply = cloudwatch.get_metric_data(MetricDataQueries=[query(*asked, **more)], **lately())
    return reply["MetricDataResults"][0]["Values"]


def clone_with_load(cluster, name):
    cluster.must("clone", name)
    cluster.until(lambda: billed(cluster, name)["instances"])
    before = billed(cluster, name)["writes"]
    with cluster.writer_of(name)() as connection:
        connection.execute("CREATE TABLE billed (n int)")
        for number in range(ROWS):
            connection.execute("INSERT INTO billed VALUES (%s)", [number])
    cluster.until(lambda: billed(cluster, name)["writes"] >= before + ROWS)


@pytest.fixture(scope="module")
def loaded(cluster):
    """The cluster `billed` exists, and has written ROWS rows."""
    clone_with_load(cluster, "billed")
    yield
    cluster.must("clusters", "delete", "billed")


@pytest.fixture(params=["json", "query"])
def cloudwatch(request, cluster, monkeypatch):
    """botocore takes the first protocol that it likes among those of its model."""
    session = botocore.session.get_session()
    session.get_service_data("cloudwatch")["metadata"]["protocols"] = [request.param]
    monkeypatch.setattr(boto3, "DEFAULT_SESSION", boto3.Session(botocore_session=session))
    client = client_of(cluster, "cloudwatch")
    assert client.meta.service_model.resolved_protocol == request.param
    return client


def test_cloudwatch_shows_the_load(cluster, loaded, cloudwatch):
    cluster.until(lambda: sum(values(cloudwatch, "VolumeWriteIOPs")) >= ROWS)
    assert sum(values(cloudwatch, "VolumeWriteIOPs")) <= billed(cluster)["writes"]
    writer = [*OF_CLUSTER, {"Name": "Role", "Value": "WRITER"}]
    cluster.until(
        lambda: max(values(cloudwatch, "CommitThroughput", "Maximum", writer), default=0) > ROWS / 100
    )
    assert 0 < max(values(cloudwatch, "CPUUtilization", "p99")) <= 100
    assert values(cloudwatch, "VolumeBytesUsed", Unit="Count") == []
    named = query("VolumeBytesUsed")["MetricStat"]["Metric"]
    points = cloudwatch.get_metric_statistics(**named, **lately(), Period=7260, Statistics=["Maximum"])
    assert [(each["Unit"], each["Maximum"] > 10e6) for each in points["Datapoints"]] == [("Bytes", True)]


def test_cloudwatch_pages(loaded, cloudwatch):
    pages = cloudwatch.get_paginator("list_metrics").paginate(Namespace="AWS/RDS", Dimensions=OF_CLUSTER)
    metrics = pages.build_full_result()["Metrics"]
    assert query("VolumeReadIOPs")["MetricStat"]["Metric"] in metrics
    queries = [
        {"Id": f"m{number}", "MetricStat": {"Metric": each, "Period": 7260, "Stat": "Average"}}
        for number, each in enumerate(metrics)
    ]
    paginator = cloudwatch.get_paginator("get_metric_data")
    pages = list(paginator.paginate(MetricDataQueries=queries, **lately(), PaginationConfig={"PageSize": 4}))
    ids = [each["Id"] for page in pages for each in page["MetricDataResults"] for _ in each["Values"]]
    assert len(pages) > 1 and ids == [each["Id"] for each in queries]


def test_cloudwatch_names_unsupported_requests(cloudwatch):
    for words, asked in {
        "with the metrics": query("FreeableMemory"),
        "no statistic": query("ReadIOPS", "tm99"),
        "multiple of 60": query("ReadIOPS", Period=61),
        "dimensions of ReadIOPS": query("ReadIOPS", dimensions=[]),
        "no metric math": {"Id": "e", "Expression": "1 + 1"},
    }.items():
        with refused("InvalidParameterValue", words):
            cloudwatch.get_metric_data(MetricDataQueries=[asked], **lately())
    with refused("InvalidNextToken"):
        cloudwatch.get_metric_data(MetricDataQueries=[query("ReadIOPS")], NextToken="x", **lately())
    assert cloudwatch.describe_alarms()["MetricAlarms"] == [], "the fallback answers"


@pytest.mark.usefixtures("healthy_afterwards")
def test_the_bill_outlasts_the_control_plane_and_the_cluster(cluster, rds):
    clone_with_load(cluster, name := "invoiced")
    (instance,) = billed(cluster, name)["instances"]
    assert (instance["class"], instance["seconds"]) == ("db.r6g.large", 600)
    rds.modify_db_instance(DBInstanceIdentifier=instance["name"], DBInstanceClass="db.r6g.xlarge")
    cluster.until(lambda: len(billed(cluster, name)["instances"]) == 2)
    before = billed(cluster, name)
    cluster.kill("control")
    cluster.up()
    after = billed(cluster, name)
    assert before["writes"] <= after["writes"] < before["writes"] + ROWS
    cluster.must("clusters", "delete", name)
    last = billed(cluster, name)
    assert last["deleted"] and last["writes"] >= after["writes"] and last["instances"] == before["instances"]
    assert Decimal(last["projected"]["standard"]) == Decimal("0.04") + Decimal("0.09")
    assert "invoiced (deleted)" in cluster.must("clusters", "bill")
