"""Two runs of Terraform at once, while the api process and the control plane are killed."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import psycopg
import pytest

from tests.aws.terraform import Terraform

NAMES = ("left", "right")
TEXT = """
variable "name" {}

provider "aws" {
  skip_credentials_validation = true
  skip_requesting_account_id  = true
  skip_metadata_api_check     = true
}

resource "aws_rds_cluster_parameter_group" "it" {
  name   = var.name
  family = "aurora-postgresql17"
  parameter {
    name  = "work_mem"
    value = 5120
  }
}

resource "aws_rds_cluster" "it" {
  cluster_identifier              = var.name
  engine                          = "aurora-postgresql"
  master_username                 = "keeper"
  master_password                 = "a password"
  db_cluster_parameter_group_name = aws_rds_cluster_parameter_group.it.name
  skip_final_snapshot             = true
}

resource "aws_rds_cluster_instance" "it" {
  identifier         = "${var.name}-1"
  cluster_identifier = aws_rds_cluster.it.id
  engine             = aws_rds_cluster.it.engine
  instance_class     = "db.r6g.large"
}

output "dsn" {
  value = "host=${aws_rds_cluster.it.endpoint} port=${aws_rds_cluster.it.port} user=keeper dbname=postgres"
}
"""
KILLS = (
    ("CreateDBClusterParameterGroup", "api"),
    ("ModifyDBClusterParameterGroup", "control"),
    ("CreateDBCluster", "api"),
    ("CreateDBInstance", "control"),
)
"""After which action which process is killed. The next requests are then under way."""


@pytest.mark.timeout(900)
@pytest.mark.usefixtures("healthy_afterwards")
def test_the_next_apply_finishes(cluster, rds, tmp_path):
    runs = [Terraform(cluster, tmp_path / name, TEXT) for name in NAMES]
    for name, terraform in zip(NAMES, runs, strict=True):
        terraform.set(name=name)
    log = cluster.folder.log_file("api")
    before = len(log.read_text())
    with ThreadPoolExecutor() as threads:
        applied = [threads.submit(apply_twice, each) for each in runs]
        for action, process in KILLS:
            pid = cluster.pids()[process]
            cluster.until(
                lambda action=action: f'"{action}"' in log.read_text()[before:] or applied[0].done()
            )
            cluster.kill_at_once([pid])
            if process == "control":
                cluster.start(process)
            cluster.until(lambda process=process, pid=pid: cluster.pids().get(process, pid) != pid)
        for future, terraform in zip(applied, runs, strict=True):
            future.result()
            with psycopg.connect(terraform.outputs()["dsn"], password="a password") as connection:
                assert connection.execute("SHOW work_mem").fetchone() == ("5MB",)
        list(threads.map(lambda terraform: terraform.run("destroy", "-auto-approve"), runs))
    assert not {each["DBClusterIdentifier"] for each in rds.describe_db_clusters()["DBClusters"]} & {*NAMES}


def apply_twice(terraform):
    with suppress(AssertionError):
        terraform.run("apply", "-auto-approve")
    terraform.apply()
