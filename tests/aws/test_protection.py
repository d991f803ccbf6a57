"""Deletion protection holds against every way of deleting a cluster."""

import time

from proto import clusters_pb2 as pb
from tests.aws.aws_tools import refused
from tests.aws.control_port import ControlPort
from tests.harness.console_http import link_of, send, sign_in

NAME = "main.guarded"
HOW = f"sixfold clusters set {NAME} --no-deletion-protection"


def test_nothing_deletes_a_protected_cluster(cluster, rds):
    control_port = ControlPort(cluster)
    rds.create_branch(SourceDBClusterIdentifier="main", BranchName="guarded")
    rds.modify_db_cluster(DBClusterIdentifier=NAME, DeletionProtection=True)

    by_command = cluster.run("clusters", "delete", NAME)
    assert by_command.returncode == 1 and HOW in " ".join(by_command.stderr.split())
    session = sign_in(cluster, link_of(cluster))
    assert HOW in send(cluster, "/console/do/delete", {"cluster": NAME}, session)[1]["error"]
    with refused("InvalidBranchState", HOW):
        rds.delete_branch(DBClusterIdentifier="main", BranchName="guarded")
    with refused("InvalidParameterCombination", HOW):
        rds.delete_db_cluster(
            DBClusterIdentifier=NAME, DeleteDBInstances=True, FinalDBSnapshotIdentifier="guarded-final"
        )
    assert not control_port.find("guarded-final")

    control_port.ask(pb.ChangeClusterRequest(name=NAME, ttl_s=1))
    cluster.until(lambda: time.time() > control_port.find(NAME).expires_s)
    # Once a later TTL has deleted this one, the control plane has also checked the protected cluster.
    control_port.ask(pb.MakeClusterRequest(name="unguarded", ttl_s=1))
    cluster.until(lambda: not control_port.find("unguarded"))
    assert not control_port.serving(NAME, 1).deleting

    rds.modify_db_cluster(DBClusterIdentifier=NAME, DeletionProtection=False)
    assert not control_port.find(NAME).expires_s
    rds.delete_branch(DBClusterIdentifier="main", BranchName="guarded")
    cluster.until(lambda: not control_port.find(NAME))
