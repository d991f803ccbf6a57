"""Terraform's aws_rds_global_cluster with a secondary cluster."""

import psycopg
import pytest

from tests.aws.aws_tools import client_of
from tests.aws.terraform import EXAMPLE, Terraform
from tests.harness.global_member import PASSWORD, Member

IMPORTED = """
variable "name" {}
variable "engine_version" {}

resource "aws_rds_global_cluster" "it" {
  global_cluster_identifier = var.name
  engine                    = "aurora-postgresql"
  engine_version            = var.engine_version
  tags                      = { version = var.engine_version }
}
"""


@pytest.mark.nightly
@pytest.mark.timeout(1200)
def test_the_global_example_is_applied_and_destroyed(cluster, tmp_path):
    terraform = Terraform(cluster, tmp_path, (EXAMPLE.parent / "global/main.tf").read_text(), provider=6)
    terraform.set(password="a password")
    terraform.apply()
    hosts = terraform.outputs()
    login = {"user": "root", "password": "a password", "dbname": "atlas", "port": 5432, "autocommit": True}
    with psycopg.connect(host=hosts["global_writer"], **login) as writer:
        writer.execute("CREATE TABLE places (id int)")
    with psycopg.connect(host=hosts["secondary_reader"], **login) as reader:
        query = "SELECT to_regclass('places')::text, pg_is_in_recovery()"
        cluster.until(lambda: reader.execute(query).fetchone() == ("places", True))

    terraform.run("destroy", "-auto-approve")
    assert "atlas" not in cluster.must("clusters")
    assert "atlas" not in str(client_of(cluster, "rds").describe_global_clusters())


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.parametrize("provider", [5, 6])
def test_an_upgrade_finishes_or_fails_with_its_reason(cluster, aws, rds, tmp_path, provider):
    name, engine = f"versions-{provider}", "aurora-postgresql"
    rds.create_global_cluster(GlobalClusterIdentifier=name, Engine=engine, EngineVersion="17.5")
    one = Member(rds, name, engine, MasterUsername="keeper", MasterUserPassword=PASSWORD)
    one.add_instance()
    two = Member(aws("rds", region_name="eu-west-1"), name, engine)
    terraform = Terraform(cluster, tmp_path, IMPORTED, provider)
    terraform.set(name=name, engine_version="17.6")
    terraform.run("import", "aws_rds_global_cluster.it", name)
    terraform.apply()
    terraform.set(name=name, engine_version="18.1")
    with pytest.raises(AssertionError, match="across major versions"):
        terraform.apply()
    for each in (two, one):
        rds.remove_from_global_cluster(GlobalClusterIdentifier=name, DbClusterIdentifier=each.arn)
        gone = each.rds.delete_db_cluster(
            DBClusterIdentifier=name, SkipFinalSnapshot=True, DeleteDBInstances=True
        )
        assert gone["DBCluster"]["EngineVersion"] == "17.6"
    rds.delete_global_cluster(GlobalClusterIdentifier=name)
