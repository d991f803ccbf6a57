"""Event subscriptions, from the API through the control plane to a server that records SNS's requests.

In tests/aws/test_notifications.py, moto and boto3 judge those requests.
"""

import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qsl

import pytest

from api.arns import arn
from proto import clusters_pb2 as pb
from proto.control_pb2 import DeleteClusterRequest, FailoverRequest
from runtime.aws.fallback import FALLBACK_FILE
from tests.unit.api.simulated_api import Api
from tests.unit.control_plane.simulated_deployment import eventually, simulated

TOPIC = "arn:aws:sns:eu-west-1:000000000000:"
CLONE = {"SourceDBClusterIdentifier": "main", "UseLatestRestorableTime": True}
TAGS = [{"Key": "team", "Value": "orders"}]


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        given = dict(parse_qsl(self.rfile.read(int(self.headers["content-length"])).decode()))
        topic = given["TopicArn"].removeprefix(TOPIC)
        is_moved = topic == "moved" and self.path == "/"
        if not is_moved:
            self.server.messages.setdefault(topic, []).append(json.loads(given["Message"]))
        self.send_response(307 if is_moved else 200)
        self.send_header("Location", "/elsewhere")
        self.end_headers()
        self.wfile.write(b"<MessageId>1</MessageId>")


class Sns(HTTPServer):
    """A fallback that keeps the messages by topic. It answers those for the topic `moved` with a redirect."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.messages = {}

    def become_fallback_of(self, deployment):
        (folder := deployment.control_directory.with_name("api")).mkdir(exist_ok=True)
        (folder / FALLBACK_FILE).write_text(f"http://127.0.0.1:{self.server_port}")

    def events(self, topic):
        return [(each["Source ID"], int(each["Event ID"][-4:])) for each in self.messages.get(topic, [])]

    async def until(self, topic, last):
        await eventually(lambda: last in self.events(topic), timeout_s=90)
        return self.events(topic)


@pytest.fixture
def sns():
    with Sns() as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield server
        server.shutdown()


async def subscribe(rds, name, **given):
    return await rds.must(
        "CreateEventSubscription", SubscriptionName=name, **{"SnsTopicArn": TOPIC + name} | given
    )


async def snapshot(rds, name):
    await rds.must("CreateDBClusterSnapshot", DBClusterIdentifier="main", DBClusterSnapshotIdentifier=name)


async def problems(deployment):
    return {each.subscription: each.problem for each in (await deployment.status()).subscription_problems}


@simulated
async def test_a_subscription_is_read_back_as_it_was_written(world):
    await world.deploy()
    rds, named = Api(world), {"SubscriptionName": "Alerts"}
    await subscribe(
        rds, "Alerts", SourceType="db-cluster", SourceIds=["main"], EventCategories=["failover"], Tags=TAGS
    )
    # Terraform changes the type before the sources.
    await rds.must("ModifyEventSubscription", **named, SourceType="db-instance", EventCategories=[])
    await rds.must("RemoveSourceIdentifierFromSubscription", **named, SourceIdentifier="main")
    await rds.must("AddSourceIdentifierToSubscription", **named, SourceIdentifier="db1")
    (found,) = (await rds.must("DescribeEventSubscriptions", **named))["EventSubscriptionsList"]
    expected = {
        "CustSubscriptionId": "Alerts",
        "SourceIdsList": ["db1"],
        "EventCategoriesList": [],
        "Enabled": True,
    }
    assert found.items() >= expected.items()
    assert await rds("ListTagsForResource", ResourceName=found["EventSubscriptionArn"]) == {"TagList": TAGS}

    for given, code in (
        ({"SubscriptionName": "alerts"}, "SubscriptionAlreadyExist"),
        ({"SnsTopicArn": "alerts"}, "SNSInvalidTopic"),
        ({"SnsTopicArn": f"{TOPIC}alerts.fifo"}, "SNSInvalidTopic"),
        ({"SnsTopicArn": "arn:aws:sns:a.b/c:000000000000:alerts"}, "SNSInvalidTopic"),
        ({"EventCategories": ["failovers"]}, "SubscriptionCategoryNotFound"),
        ({"SourceType": "db-cluster", "EventCategories": ["low storage"]}, "SubscriptionCategoryNotFound"),
        ({"SourceType": "cluster"}, "InvalidParameterValue"),
        ({"SourceIds": ["main"]}, "InvalidParameterCombination"),
        ({"SourceType": "db-instance", "SourceIds": ["main"]}, "SourceNotFound"),
    ):
        usual = {"SubscriptionName": "other", "SnsTopicArn": f"{TOPIC}other"}
        assert await rds("CreateEventSubscription", **usual | given) == code
    await rds.must("DeleteEventSubscription", **named)
    assert await rds("DescribeEventSubscriptions", **named) == "SubscriptionNotFound"
    assert await rds("DescribeEventSubscriptions") == {"EventSubscriptionsList": []}


@simulated
async def test_the_listed_categories_can_be_subscribed_to(world):
    await world.deploy()
    rds = Api(world)
    for each in (await rds.must("DescribeEventCategories"))["EventCategoriesMapList"]:
        await subscribe(rds, each["SourceType"], **each)
    (found,) = (await rds.must("DescribeEventCategories", SourceType="db-cluster"))["EventCategoriesMapList"]
    assert {"global-failover", "serverless"} < set(found["EventCategories"])


@simulated
async def test_new_events_pass_the_filters_and_have_auroras_ids(world, sns):
    deployment, rds = await world.deploy(["az1", "az2"]), Api(world)
    sns.become_fallback_of(deployment)
    await subscribe(
        rds, "main", SourceType="db-cluster", SourceIds=["Main"], EventCategories=["creation", "failover"]
    )
    await subscribe(rds, "backups", EventCategories=["Backup"])
    await subscribe(rds, "instances", SourceType="db-instance", EventCategories=["creation"])
    await subscribe(rds, "all")
    await deployment.ask(FailoverRequest())
    await deployment.until_serving()
    await deployment.ask(pb.MakeInstanceRequest(name="near", az="az2"))
    await deployment.until_serving()
    await deployment.ask(FailoverRequest(to="near"))
    await deployment.until_serving()
    await deployment.clone("dev")
    await deployment.ask(pb.ChangeInstanceRequest(name="dev-db1", restart=True))
    changes = [{"stopped": True}, {"stopped": False}, {"user": "keeper", "password": "a long one"}]
    for change in (*changes, {"new_name": "old"}):
        await deployment.ask(pb.ChangeClusterRequest(name="dev", **change))
    await deployment.ask(DeleteClusterRequest(name="old"))
    await deployment.ask(pb.MakeSnapshotRequest(name="rds.main-1", source="main"))
    await snapshot(rds, "last")

    numbers = {number for _, number in await sns.until("all", ("last", 75))}
    assert numbers == {0, 3, 5, 6, 16, 71, 72, 73, 75, 150, 151, 169, 170, 171, 172}
    assert sns.events("main") == [("main", 73), ("main", 71), ("main", 72), ("main", 71)]
    assert sns.events("backups") == [("rds:main-1", 169), ("last", 75)]
    assert sns.events("instances") == [("near", 5), ("dev-db1", 5)]
    assert await problems(deployment) == {}


@simulated
async def test_a_region_gets_no_events_of_a_namesake_even_after_both_are_deleted(world, sns):
    deployment, regions = await world.deploy(), ("eu-west-1", "us-east-2")
    for region in regions:
        rds = Api(world, region=region)
        await subscribe(rds, "alerts", SnsTopicArn=TOPIC + region)
    for region in regions:
        rds = Api(world, region=region)
        await rds.must("RestoreDBClusterToPointInTime", **CLONE, DBClusterIdentifier="shop")
    for region in regions:
        rds = Api(world, region=region)
        await rds.must("DeleteDBCluster", DBClusterIdentifier="shop", SkipFinalSnapshot=True)
    await deployment.ask(pb.MakeClusterRequest(name="everywhere", source="main"))
    await deployment.restart_control_plane()
    sns.become_fallback_of(deployment)
    for region in regions:
        assert await sns.until(region, ("everywhere", 170)) == [
            ("shop", 170),
            ("shop", 171),
            ("everywhere", 170),
        ]
        assert sns.messages[region][1]["Source ARN"] == f"arn:aws:rds:{region}:000000000000:cluster:shop"


@simulated
async def test_events_wait_for_the_topic_and_status_says_why(world, sns):
    deployment, rds, named = await world.deploy(), Api(world), {"SubscriptionName": "moved"}

    async def until_reported(words):
        async def is_reported():
            return words in (await problems(deployment)).get("moved", "")

        await eventually(is_reported, timeout_s=90, interval_s=1)

    await subscribe(rds, "moved")
    await snapshot(rds, "first")
    await until_reported("--aws-fallback")
    sns.become_fallback_of(deployment)
    await until_reported("status 307")
    await rds.must("ModifyEventSubscription", **named, SnsTopicArn=f"{TOPIC}right")
    await sns.until("right", ("first", 75))
    assert await problems(deployment) == {}

    await deployment.restart_control_plane()
    await snapshot(rds, "second")
    await sns.until("right", ("second", 75))
    for is_enabled, name in ((False, "unseen"), (True, "third")):
        await rds.must("ModifyEventSubscription", **named, Enabled=is_enabled)
        await snapshot(rds, name)
    assert await sns.until("right", ("third", 75)) == [("first", 75), ("second", 75), ("third", 75)]
    assert [*sns.messages] == ["right"]


@simulated
async def test_status_names_what_a_subscription_cannot_get(world, sns):
    deployment, rds = await world.deploy(), Api(world)
    sns.become_fallback_of(deployment)
    await subscribe(rds, "early")
    await subscribe(rds, "disks", SourceType="db-instance", EventCategories=["low storage", "creation"])
    await subscribe(rds, "groups", SourceType="db-parameter-group")
    corrupt = {"key": arn("es", "corrupt"), "json": '{"Enabled": true, "SourceIdsList": 1, "lastEvent": []}'}
    await deployment.ask(pb.PutRecordsRequest(record=[corrupt]))
    await deployment.ask(pb.MakeSnapshotRequest(name="first", source="main"))
    await sns.until("early", ("first", 75))
    assert {name: each.rpartition(": ")[2] for name, each in (await problems(deployment)).items()} == {
        "disks": "low storage",
        "groups": "db-parameter-group",
        "corrupt": "its topic is not the ARN of an SNS topic",
    }
