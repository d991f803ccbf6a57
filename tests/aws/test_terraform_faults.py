"""Terraform creates two clusters at once, while the api process and the control plane are killed."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import psycopg
import pytest

from tests.aws.terraform import Terraform

TEXT = """
provider "aws" {
  skip_credentials_validation = true
  skip_requesting_account_id  = true
  skip_metadata_api_check     = true
}

resource "aws_rds_cluster_parameter_group" "it" {
  count  = 2
  name   = "faulty-${count.index}"
  family = "aurora-postgresql17"
  parameter {
    name  = "work_mem"
    value = 5120
  }
}

resource "aws_rds_cluster" "it" {
  count                           = 2
  cluster_identifier              = "faulty-${count.index}"
  engine                          = "aurora-postgresql"
  master_username                 = "keeper"
  master_password                 = "a password"
  db_cluster_parameter_group_name = aws_rds_cluster_parameter_group.it[count.index].name
  skip_final_snapshot             = true
}

resource "aws_rds_cluster_instance" "it" {
  count              = 2
  identifier         = "faulty-${count.index}-1"
  cluster_identifier = aws_rds_cluster.it[count.index].id
  engine             = aws_rds_cluster.it[count.index].engine
  instance_class     = "db.r6g.large"
}

output "dsns" {
  value = [for made in aws_rds_cluster.it : "host=${made.endpoint} port=${made.port}"]
}
"""
KILLS = (
    ("CreateDBClusterParameterGroup", "api"),
    ("ModifyDBClusterParameterGroup", "control"),
    ("CreateDBCluster", "api"),
    ("CreateDBInstance", "control"),
)
"""After which action which process is killed. The next requests are then under way."""


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.usefixtures("healthy_afterwards")
def test_the_next_apply_finishes(cluster, rds, tmp_path):
    terraform = Terraform(cluster, tmp_path, TEXT)
    log = cluster.folder.log_file("api")
    before = len(log.read_text())
    with ThreadPoolExecutor() as threads:
        applied = threads.submit(apply_twice, terraform)
        for action, process in KILLS:
            pid = cluster.pids()[process]
            cluster.until(lambda action=action: f'"{action}"' in log.read_text()[before:] or applied.done())
            cluster.kill_at_once([pid])
            if process == "control":
                cluster.start(process)
            cluster.until(lambda process=process, pid=pid: cluster.pids().get(process, pid) != pid)
        applied.result()
    for dsn in terraform.outputs()["dsns"]:
        with psycopg.connect(dsn, user="keeper", password="a password", dbname="postgres") as connection:
            assert connection.execute("SHOW work_mem").fetchone() == ("5MB",)
    terraform.run("destroy", "-auto-approve")
    assert not any(
        "faulty" in left["DBClusterIdentifier"] for left in rds.describe_db_clusters()["DBClusters"]
    )


def apply_twice(terraform):
    with suppress(AssertionError):
        terraform.run("apply", "-auto-approve")
    terraform.apply()
