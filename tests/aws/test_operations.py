"""Failover, snapshots, endpoints, backtrack, stop and start. Each test checks the data, not only the response."""

from datetime import UTC, datetime, timedelta

import psycopg
import pytest

from tests.aws.aws_tools import refused, wait
from tests.harness.waiting import wait_until

NAME, ONE, TWO = "ops", "ops-one", "ops-two"
ENGINE = "aurora-postgresql"
LOGIN = {"user": "owner", "password": "owner's secret", "dbname": "shop"}
WHO = "SELECT instance_name FROM aurora_replica_status() WHERE is_current"
TAGS = [{"Key": "team", "Value": "ops"}]


def described(rds, name=NAME):
    return rds.describe_db_clusters(DBClusterIdentifier=name)["DBClusters"][0]


def connect(found):
    """`found`: anything with an Endpoint and a Port."""
    return psycopg.connect(
        host=found["Endpoint"], port=found["Port"], autocommit=True, connect_timeout=30, **LOGIN
    )


def sql(found, statement):
    with connect(found) as connection:
        cursor = connection.execute(statement)
        return [row[0] for row in cursor] if cursor.description else None


def add_instance(rds, cluster, name):
    rds.create_db_instance(
        DBClusterIdentifier=cluster, DBInstanceIdentifier=name, Engine=ENGINE, DBInstanceClass="db.r6g.large"
    )
    wait(rds, "db_instance_available", DBInstanceIdentifier=name)


def delete_instances(rds, cluster):
    for each in sorted(described(rds, cluster)["DBClusterMembers"], key=lambda it: it["IsClusterWriter"]):
        rds.delete_db_instance(DBInstanceIdentifier=each["DBInstanceIdentifier"])
        wait(rds, "db_instance_deleted", DBInstanceIdentifier=each["DBInstanceIdentifier"])


def delete(rds, cluster, **final):
    delete_instances(rds, cluster)
    rds.delete_db_cluster(DBClusterIdentifier=cluster, **final or {"SkipFinalSnapshot": True})
    wait(rds, "db_cluster_deleted", DBClusterIdentifier=cluster)


def opened(rds, answer):
    """Give a restored cluster its writer."""
    name = answer["DBCluster"]["DBClusterIdentifier"]
    add_instance(rds, name, f"{name}-one")
    return described(rds, name)


def roles(rds):
    """The writer and the reader."""
    members = sorted(described(rds)["DBClusterMembers"], key=lambda it: not it["IsClusterWriter"])
    return [each["DBInstanceIdentifier"] for each in members]


def events(rds, **wanted):
    return rds.describe_events(SourceType="db-cluster", SourceIdentifier=NAME, **wanted)["Events"]


@pytest.fixture(scope="module")
def shop(rds):
    rds.create_db_cluster(
        DBClusterIdentifier=NAME,
        Engine=ENGINE,
        MasterUsername=LOGIN["user"],
        MasterUserPassword=LOGIN["password"],
        DatabaseName=LOGIN["dbname"],
        CopyTagsToSnapshot=True,
        Tags=TAGS,
    )
    add_instance(rds, NAME, ONE)
    add_instance(rds, NAME, TWO)
    yield described(rds)
    delete(rds, NAME)


@pytest.fixture
def snapshot_copy(rds, shop):
    """The snapshot `ops-copy`, a copy of a deleted one. Its table `kept` has the row 1."""
    sql(shop, "DROP TABLE IF EXISTS kept")
    sql(shop, "CREATE TABLE kept AS SELECT 1 AS n")
    made = rds.create_db_cluster_snapshot(DBClusterIdentifier=NAME, DBClusterSnapshotIdentifier="Ops-First")
    sql(shop, "INSERT INTO kept VALUES (2)")
    assert made["DBClusterSnapshot"]["TagList"] == TAGS
    wait(rds, "db_cluster_snapshot_available", DBClusterSnapshotIdentifier="ops-first")
    with refused("DBClusterSnapshotAlreadyExistsFault"):
        rds.create_db_cluster_snapshot(DBClusterIdentifier=NAME, DBClusterSnapshotIdentifier="ops-first")
    rds.copy_db_cluster_snapshot(
        SourceDBClusterSnapshotIdentifier=made["DBClusterSnapshot"]["DBClusterSnapshotArn"],
        TargetDBClusterSnapshotIdentifier="ops-copy",
    )
    rds.delete_db_cluster_snapshot(DBClusterSnapshotIdentifier="ops-first")
    wait(rds, "db_cluster_snapshot_deleted", DBClusterSnapshotIdentifier="ops-first")
    yield
    rds.delete_db_cluster_snapshot(DBClusterSnapshotIdentifier="ops-copy")
    wait(rds, "db_cluster_snapshot_deleted", DBClusterSnapshotIdentifier="ops-copy")


def test_snapshots_of_the_api_and_of_the_command_line_are_listed(rds, snapshot_copy, cluster):
    cluster.must("snapshots", "create", "ops-by-hand", "--cluster", NAME)
    found = rds.describe_db_cluster_snapshots(DBClusterIdentifier=NAME)["DBClusterSnapshots"]
    assert [
        (each["DBClusterSnapshotIdentifier"], each["MasterUsername"], each["TagList"]) for each in found
    ] == [
        ("ops-by-hand", "owner", []),
        ("ops-copy", "owner", []),
    ]
    rds.delete_db_cluster_snapshot(DBClusterSnapshotIdentifier="ops-by-hand")


def test_a_snapshot_keeps_its_attributes(rds, snapshot_copy):
    rds.modify_db_cluster_snapshot_attribute(
        DBClusterSnapshotIdentifier="ops-copy", AttributeName="restore", ValuesToAdd=["all"]
    )
    attributes = rds.describe_db_cluster_snapshot_attributes(DBClusterSnapshotIdentifier="ops-copy")
    assert attributes["DBClusterSnapshotAttributesResult"]["DBClusterSnapshotAttributes"] == [
        {"AttributeName": "restore", "AttributeValues": ["all"]}
    ]


def test_a_copied_snapshot_and_a_final_snapshot_have_their_rows(rds, snapshot_copy):
    restore = {"DBClusterIdentifier": "ops-restored", "Engine": ENGINE}
    with refused("InvalidParameterValue", ENGINE):
        rds.restore_db_cluster_from_snapshot(
            **restore | {"Engine": "aurora-mysql"}, SnapshotIdentifier="ops-copy"
        )
    restored = opened(rds, rds.restore_db_cluster_from_snapshot(**restore, SnapshotIdentifier="ops-copy"))
    assert (restored["MasterUsername"], restored["DatabaseName"]) == ("owner", "shop")
    assert sql(restored, "SELECT n FROM kept") == [1]
    sql(restored, "INSERT INTO kept VALUES (3)")
    with refused("DBClusterSnapshotAlreadyExistsFault"):
        delete(rds, "ops-restored", FinalDBSnapshotIdentifier="ops-copy")
    delete(rds, "ops-restored", FinalDBSnapshotIdentifier="ops-final")
    restored = opened(rds, rds.restore_db_cluster_from_snapshot(**restore, SnapshotIdentifier="ops-final"))
    assert sql(restored, "SELECT n FROM kept ORDER BY n") == [1, 3]
    delete(rds, "ops-restored")
    rds.delete_db_cluster_snapshot(DBClusterSnapshotIdentifier="ops-final")


def test_a_restore_has_the_rows_of_its_time(rds, shop):
    sql(shop, "CREATE TABLE timed AS SELECT 1 AS n")
    then = datetime.now(UTC)
    sql(shop, "INSERT INTO timed VALUES (2)")
    restore = {"DBClusterIdentifier": "ops-past", "SourceDBClusterIdentifier": NAME}
    with refused("InvalidRestoreFault", "the earliest restorable time of"):
        rds.restore_db_cluster_to_point_in_time(**restore, RestoreToTime=datetime.fromtimestamp(0, UTC))
    with refused("InvalidParameterValue", "is in the future"):
        rds.restore_db_cluster_to_point_in_time(**restore, RestoreToTime=then + timedelta(days=1))
    with refused("InvalidParameterCombination"):
        rds.restore_db_cluster_to_point_in_time(**restore)
    copy = opened(rds, rds.restore_db_cluster_to_point_in_time(**restore, RestoreToTime=then))
    assert sql(copy, "SELECT n FROM timed") == [1]
    delete(rds, "ops-past")


def test_branches_are_independent_and_expire(rds, shop, cluster):
    def branch(name, **more):
        made = rds.create_branch(SourceDBClusterIdentifier=NAME, BranchName=name, **more)["Branch"]
        wait(rds, "branch_available", BranchName=made["BranchArn"])
        return made

    sql(shop, "CREATE TABLE grown AS SELECT 1 AS n")
    first = branch("Feature", TtlSeconds=3600, Tags=TAGS)
    sql(first, "INSERT INTO grown VALUES (2)")
    second = branch("x" * 63, SourceBranchName="feature")
    sql(second, "INSERT INTO grown VALUES (3)")
    assert [sql(each, "SELECT sum(n) FROM grown") for each in (shop, first, second)] == [[1], [3], [6]]
    assert abs(first["BranchExpiryTime"] - second["BranchExpiryTime"]) < timedelta(minutes=1)
    assert rds.list_tags_for_resource(ResourceName=first["BranchArn"])["TagList"] == TAGS
    children = rds.describe_branches(Filters=[{"Name": "source-branch", "Values": [first["BranchArn"]]}])
    assert [each["BranchArn"] for each in children["Branches"]] == [second["BranchArn"]]
    with refused("BranchAlreadyExists"):
        branch("FEATURE")
    with refused("InvalidBranchState", "xxx"):
        rds.delete_branch(DBClusterIdentifier=NAME, BranchName="feature")
    for each in (second, first):
        rds.delete_branch(DBClusterIdentifier=NAME, BranchName=each["BranchName"])
        wait(rds, "branch_deleted", BranchName=each["BranchArn"])
    rds.create_branch(SourceDBClusterIdentifier=NAME, BranchName="brief", TtlSeconds=2)
    wait(rds, "branch_deleted", DBClusterIdentifier=NAME, BranchName="brief")
    cluster.until(lambda: not cluster.spec().instances_of("ops.brief"))


def reached(shop, host, connections=1):
    """The instances that connections at the same time lead to."""
    try:
        held = [connect(shop | {"Endpoint": host}) for _ in range(connections)]
    except psycopg.OperationalError:
        return set()
    found = {each.execute(WHO).fetchone()[0] for each in held}
    for each in held:
        each.close()
    return found


def add_endpoint(rds, name, **more):
    return rds.create_db_cluster_endpoint(DBClusterIdentifier=NAME, DBClusterEndpointIdentifier=name, **more)


@pytest.fixture
def endpoints(rds, shop, cluster):
    """Two custom endpoints that serve: one for all instances, and one for the readers among them."""
    writer, reader = roles(rds)
    everyone = add_endpoint(rds, "ops-any", EndpointType="ANY", Tags=TAGS)
    readers = add_endpoint(rds, "ops-readers", EndpointType="READER", StaticMembers=[writer, reader])
    cluster.until(lambda: reached(shop, everyone["Endpoint"], 2) == {writer, reader})
    cluster.until(lambda: reached(shop, readers["Endpoint"], 2) == {reader})
    yield everyone, readers
    for name in ("ops-any", "ops-readers"):
        rds.delete_db_cluster_endpoint(DBClusterEndpointIdentifier=name)
    cluster.until(lambda: not reached(shop, everyone["Endpoint"]))
    left = rds.describe_db_cluster_endpoints(DBClusterIdentifier=NAME)["DBClusterEndpoints"]
    assert [each["EndpointType"] for each in left] == ["READER", "WRITER"]


def test_custom_endpoints_are_described_with_their_tags(rds, endpoints):
    everyone, readers = endpoints
    assert set(described(rds)["CustomEndpoints"]) == {everyone["Endpoint"], readers["Endpoint"]}
    assert rds.list_tags_for_resource(ResourceName=everyone["DBClusterEndpointArn"])["TagList"] == TAGS


def test_an_endpoint_refuses_an_instance_of_another_cluster(rds, shop):
    with refused("InvalidParameterValue", "not of ops"):
        add_endpoint(rds, "ops-foreign", EndpointType="ANY", StaticMembers=["db1"])


def test_endpoints_lead_to_their_members_through_a_failover(rds, shop, cluster, endpoints):
    (_, readers), (writer, reader) = endpoints, roles(rds)
    assert reached(shop, shop["ReaderEndpoint"]) == {reader}
    sql(shop, "CREATE TABLE moved AS SELECT 1 AS n")
    with refused("InvalidDBInstanceState"):
        rds.failover_db_cluster(DBClusterIdentifier=NAME, TargetDBInstanceIdentifier=writer)
    rds.failover_db_cluster(DBClusterIdentifier=NAME)
    assert roles(rds) == [reader, writer]
    assert reached(shop, shop["Endpoint"]) == {reader}
    assert sql(shop, "UPDATE moved SET n = n + 1 RETURNING n") == [2]
    assert reader in events(rds, EventCategories=["failover"])[-1]["Message"]
    cluster.until(lambda: reached(shop, readers["Endpoint"], 2) == {writer})


def test_the_api_and_the_command_line_change_the_members_of_an_endpoint(rds, shop, cluster, endpoints):
    (everyone, _), (writer, reader) = endpoints, roles(rds)
    changed = rds.modify_db_cluster_endpoint(DBClusterEndpointIdentifier="ops-any", ExcludedMembers=[writer])
    assert changed["Endpoint"] == everyone["Endpoint"]
    cluster.until(lambda: reached(shop, everyone["Endpoint"], 2) == {reader})
    cluster.must("endpoints", "add", "ops-any", "--cluster", NAME, "--only", writer)
    cluster.until(lambda: reached(shop, everyone["Endpoint"], 2) == {writer})


def test_a_recreated_endpoint_has_no_tags(rds, cluster, endpoints):
    everyone, _ = endpoints
    cluster.must("endpoints", "remove", "ops-any", "--cluster", NAME)
    add_endpoint(rds, "ops-any", EndpointType="ANY")
    assert rds.list_tags_for_resource(ResourceName=everyone["DBClusterEndpointArn"])["TagList"] == []


def test_a_backtrack_brings_a_dropped_table_back(rds, shop):
    sql(shop, "CREATE TABLE dropped AS SELECT 1 AS n")
    then = datetime.now(UTC)
    sql(shop, "DROP TABLE dropped")
    with refused("InvalidParameterValue", "the earliest restorable time of"):
        rds.backtrack_db_cluster(DBClusterIdentifier=NAME, BacktrackTo=then - timedelta(days=1))
    done = rds.backtrack_db_cluster(DBClusterIdentifier=NAME, BacktrackTo=then)
    assert sql(shop, "SELECT n FROM dropped") == [1]
    (listed,) = rds.describe_db_cluster_backtracks(DBClusterIdentifier=NAME)["DBClusterBacktracks"]
    assert listed.items() <= done.items() and listed["Status"] == "completed"
    assert listed["BacktrackTo"] <= then <= listed["BacktrackedFrom"]
    assert described(rds)["TagList"] == TAGS and events(rds, EventCategories=["backtrack"])


def test_a_stopped_cluster_has_no_processes_and_keeps_its_rows(rds, shop, cluster):
    sql(shop, "CREATE TABLE rested AS SELECT 1 AS n")
    rds.stop_db_cluster(DBClusterIdentifier=NAME)
    cluster.until(lambda: described(rds)["Status"] == "stopped")
    with pytest.raises(psycopg.OperationalError):
        connect(shop)
    with refused("InvalidDBClusterStateFault", "StartDBCluster"):
        rds.failover_db_cluster(DBClusterIdentifier=NAME)
    rds.start_db_cluster(DBClusterIdentifier=NAME)
    wait(rds, "db_cluster_available", DBClusterIdentifier=NAME)
    assert sql(shop, "SELECT n FROM rested") == [1]
    with refused("InvalidDBClusterStateFault", "not stopped"):
        rds.start_db_cluster(DBClusterIdentifier=NAME)


def test_the_log_has_what_the_engine_wrote(rds, shop, cluster):
    file = {"DBInstanceIdentifier": roles(rds)[0], "LogFileName": "postgresql.log"}
    with pytest.raises(psycopg.errors.UndefinedColumn):
        sql(shop, 'SELECT "<ärger & co>"')
    cluster.until(lambda: "<ärger & co>" in rds.download_db_log_file_portion(**file)["LogFileData"])
    whole = rds.download_db_log_file_portion(**file)["LogFileData"]
    pages = list(
        rds.get_paginator("download_db_log_file_portion").paginate(**file, Marker="0", NumberOfLines=5)
    )
    assert len(pages) > 1 and "".join(each["LogFileData"] for each in pages).startswith(whole)
    listed = rds.describe_db_log_files(DBInstanceIdentifier=file["DBInstanceIdentifier"])[
        "DescribeDBLogFiles"
    ]
    assert listed[0]["LogFileName"] == "postgresql.log" and listed[0]["Size"] >= len(whole)
    with refused("DBLogFileNotFoundFault"):
        rds.download_db_log_file_portion(**file | {"LogFileName": "no-such.log"})


def test_a_repeated_create_call_is_idempotent(aws, rds):
    def twice(operation, **parameters):
        def same_call(request, **_):
            request.headers["amz-sdk-invocation-id"] = f"ops {operation}"

        client = aws("rds")
        client.meta.events.register("before-send.rds", same_call)
        first, second = (getattr(client, operation)(**parameters) for _ in range(2))
        assert first.keys() == second.keys()
        return second

    empty = {"DBClusterIdentifier": "ops-empty"}
    rds.create_db_cluster(**empty, Engine=ENGINE, MasterUsername="owner", MasterUserPassword="a long secret")
    twice("create_db_cluster_snapshot", **empty, DBClusterSnapshotIdentifier="ops-twice")
    twice("create_db_cluster_endpoint", **empty, DBClusterEndpointIdentifier="ops-twice", EndpointType="ANY")
    branch = twice("create_branch", SourceDBClusterIdentifier="ops-empty", BranchName="twice")["Branch"]
    delete(rds, "ops-empty", FinalDBSnapshotIdentifier="ops-nothing")
    assert not rds.describe_db_cluster_endpoints(DBClusterEndpointIdentifier="ops-twice")[
        "DBClusterEndpoints"
    ]
    wait(rds, "branch_available", BranchName=branch["BranchArn"])
    rds.delete_branch(**empty, BranchName="twice")
    for name in ("ops-twice", "ops-nothing"):
        rds.delete_db_cluster_snapshot(DBClusterSnapshotIdentifier=name)


def test_events_are_chosen_by_time(rds, shop):
    created = events(rds)[0]
    assert created["EventCategories"] == ["creation"] and created["SourceArn"] == shop["DBClusterArn"]
    assert not events(rds, EndTime=created["Date"] - timedelta(seconds=1))
    assert created not in events(rds, StartTime=created["Date"] + timedelta(milliseconds=2))


def test_a_proxy_keeps_a_session_through_a_failover(rds, shop):
    named, target = {"DBProxyName": "ops"}, {"DBClusterIdentifiers": [NAME]}
    network = {"VpcSubnetIds": ["subnet-a"]}
    proxy = rds.create_db_proxy(**named, **network, EngineFamily="POSTGRESQL", RoleArn="a" * 20, Tags=TAGS)
    assert rds.list_tags_for_resource(ResourceName=proxy["DBProxy"]["DBProxyArn"])["TagList"] == TAGS
    readers = rds.create_db_proxy_endpoint(
        **named, **network, DBProxyEndpointName="ops-readers", TargetRole="READ_ONLY"
    )
    port = rds.register_db_proxy_targets(**named, **target)["DBProxyTargets"][0]["Port"]
    with refused("DBProxyTargetAlreadyRegisteredFault"):
        rds.register_db_proxy_targets(**named, DBClusterIdentifiers=["main"])
    own, read_only = (it | {"Port": port} for it in (proxy["DBProxy"], readers["DBProxyEndpoint"]))
    writer, reader = roles(rds)
    wait(rds, "db_instance_available", DBInstanceIdentifier=reader)
    wait_until(lambda: who_answers(read_only) == [reader] and who_answers(own) == [writer])

    with connect(own) as session:
        session.execute("SET application_name = 'kept'")
        rds.failover_db_cluster(DBClusterIdentifier=NAME)
        assert session.execute(WHO).fetchall() == [(reader,)]
        assert session.execute("SHOW application_name").fetchone() == ("kept",)
    wait(rds, "db_instance_available", DBInstanceIdentifier=writer)
    targets = rds.describe_db_proxy_targets(**named)["Targets"]
    assert {it["RdsResourceId"]: it.get("Role") for it in targets} == {
        NAME: None,
        reader: "READ_WRITE",
        writer: "READ_ONLY",
    }

    rds.deregister_db_proxy_targets(**named, **target)
    wait_until(lambda: who_answers(own) is None)
    rds.delete_db_proxy(**named)
    with refused("DBProxyEndpointNotFoundFault"):
        rds.describe_db_proxy_endpoints(DBProxyEndpointName="ops-readers")


def who_answers(found):
    try:
        return sql(found, WHO)
    except psycopg.OperationalError:
        return None


def test_a_restored_cluster_gets_an_automated_snapshot_and_new_names(aws, shop):
    sql(shop, "CREATE TABLE renamed AS SELECT 1 AS n")
    rds = aws("rds", region_name="eu-west-1")
    clone = {"SourceDBClusterIdentifier": shop["DBClusterArn"], "UseLatestRestorableTime": True}
    clone["RestoreType"] = "copy-on-write"
    before = opened(rds, rds.restore_db_cluster_to_point_in_time(DBClusterIdentifier="ops-new", **clone))
    instance = rds.describe_db_instances(DBInstanceIdentifier="ops-new-one")["DBInstances"][0]
    assert instance["AvailabilityZone"] in before["AvailabilityZones"] == [f"eu-west-1{it}" for it in "abc"]

    with refused("DBClusterAlreadyExistsFault"):
        rds.modify_db_cluster(DBClusterIdentifier="ops-new", NewDBClusterIdentifier="main")
    now = datetime.now(UTC)
    window = f"{now - timedelta(hours=1):%H:%M}-{now + timedelta(hours=1):%H:%M}"
    rds.modify_db_cluster(DBClusterIdentifier="ops-new", NewDBClusterIdentifier="ops-live")
    rds.modify_db_cluster(DBClusterIdentifier="ops-live", PreferredBackupWindow=window)
    wait(rds, "db_instance_available", DBInstanceIdentifier="ops-new-one")
    renamed = rds.modify_db_instance(
        DBInstanceIdentifier="ops-new-one", NewDBInstanceIdentifier="ops-live-one"
    )
    assert renamed["DBInstance"]["DbiResourceId"] == instance["DbiResourceId"]
    wait(rds, "db_instance_available", DBInstanceIdentifier="ops-live-one")
    after = described(rds, "ops-live")
    assert after["DBClusterArn"] == "arn:aws:rds:eu-west-1:000000000000:cluster:ops-live"
    assert after["DbClusterResourceId"] == before["DbClusterResourceId"]
    assert (sql(after, "TABLE renamed"), sql(after, WHO)) == ([1], ["ops-live-one"])
    assert who_answers(before) is None

    def automated():
        found = rds.describe_db_cluster_snapshots(SnapshotType="automated")["DBClusterSnapshots"]
        return [it for it in found if it["DBClusterSnapshotIdentifier"].startswith("rds:ops-live-")]

    wait_until(automated, timeout_s=120)
    named = {"DBClusterSnapshotIdentifier": automated()[0]["DBClusterSnapshotIdentifier"]}
    attributes = rds.describe_db_cluster_snapshot_attributes(**named)["DBClusterSnapshotAttributesResult"]
    assert attributes.items() >= named.items()
    with refused("InvalidDBClusterSnapshotStateFault", "only manual"):
        rds.delete_db_cluster_snapshot(DBClusterSnapshotIdentifier=automated()[0]["DBClusterSnapshotArn"])
    delete(rds, "ops-live")
    assert automated() == []


def test_what_sixfold_lacks_is_an_empty_list_or_an_error_and_is_never_dropped(rds, shop):
    assert rds.describe_db_snapshots(DBInstanceIdentifier=ONE)["DBSnapshots"] == []
    with refused("OptionGroupNotFoundFault"):
        rds.describe_option_groups(OptionGroupName="mine")
    with refused("InvalidParameterCombination", "EnableLimitlessDatabase"):
        rds.modify_db_cluster(DBClusterIdentifier=NAME, EnableLimitlessDatabase=True)
    with refused("InvalidParameterCombination", "VpcSecurityGroupIds belongs to the cluster"):
        rds.modify_db_instance(DBInstanceIdentifier=ONE, VpcSecurityGroupIds=["sg-1"])
    assert described(rds, "main")["AvailabilityZones"] == ["az1", "az2", "az3"]
