"""An event subscription publishes to a topic of moto's SNS, which delivers to an SQS queue."""

import json
from datetime import datetime

from tests.harness.waiting import wait_until

NAME = "notified"


def test_a_queue_receives_the_event_of_a_snapshot_once_its_topic_exists(cluster, aws):
    rds, sns, sqs = (aws(service, region_name="eu-north-1") for service in ("rds", "sns", "sqs"))
    topic, queue = sns.create_topic(Name=NAME)["TopicArn"], sqs.create_queue(QueueName=NAME)["QueueUrl"]
    wanted = {"SourceType": "db-cluster-snapshot", "EventCategories": ["backup"]}

    def same_call(request, **_):
        request.headers["amz-sdk-invocation-id"] = NAME

    rds.meta.events.register("before-send.rds.CreateEventSubscription", same_call)
    for _ in range(2):  # a client repeats a call whose response was lost
        rds.create_event_subscription(SubscriptionName=NAME, SnsTopicArn=f"{topic}-missing", **wanted)
    arn = rds.create_db_cluster_snapshot(
        DBClusterIdentifier="main", DBClusterSnapshotIdentifier=NAME, Tags=[{"Key": "team", "Value": "ö&o"}]
    )["DBClusterSnapshot"]["DBClusterSnapshotArn"]
    try:
        sns.subscribe(
            TopicArn=topic,
            Protocol="sqs",
            Endpoint=sqs.get_queue_attributes(QueueUrl=queue, AttributeNames=["All"])["Attributes"][
                "QueueArn"
            ],
            Attributes={"FilterPolicy": json.dumps({"EventID": ["RDS-EVENT-0075"], "Resource": [arn]})},
        )
        cluster.until(lambda: "(NotFound)" in str(cluster.status()["subscription_problems"]))
        assert f"The event subscription {NAME} misses events" in cluster.must("status")
        rds.modify_event_subscription(SubscriptionName=NAME, SnsTopicArn=topic)
        (received,) = wait_until(
            lambda: sqs.receive_message(QueueUrl=queue, WaitTimeSeconds=1).get("Messages")
        )
    finally:
        rds.delete_event_subscription(SubscriptionName=NAME)
        rds.delete_db_cluster_snapshot(DBClusterSnapshotIdentifier=NAME)
    envelope = json.loads(received["Body"])
    message = json.loads(envelope["Message"])
    assert envelope["Subject"] == "RDS Notification Message"
    assert (message["Source ID"], message["Source ARN"], message["Tags"]) == (NAME, arn, {"team": "ö&o"})
    assert datetime.strptime(message["Event Time"], "%Y-%m-%d %H:%M:%S.%f")
