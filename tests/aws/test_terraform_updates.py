"""Version 6 of AWS's provider updates each type of resource. test_terraform_regions.py has the global cluster."""

import re

import pytest

from tests.aws.terraform import EXAMPLE, Terraform

FURTHER = """
resource "aws_db_cluster_snapshot" "orders" {
  db_cluster_identifier          = aws_rds_cluster.orders.id
  db_cluster_snapshot_identifier = "${local.name}-first"
  shared_accounts                = ["111111111111"]
}

resource "aws_rds_cluster_snapshot_copy" "orders" {
  source_db_cluster_snapshot_identifier = aws_db_cluster_snapshot.orders.db_cluster_snapshot_arn
  target_db_cluster_snapshot_identifier = "${local.name}-copy"
  kms_key_id                            = aws_kms_key.database.arn
  shared_accounts                       = ["111111111111"]
}

resource "aws_rds_cluster_role_association" "orders" {
  db_cluster_identifier = aws_rds_cluster.orders.id
  role_arn              = aws_iam_role.database.arn
  feature_name          = "s3Import"
}

data "aws_db_event_categories" "cluster" {
  source_type = "db-cluster"
}
"""

OVERRIDES = """
provider "aws" {
  default_tags {
    tags = { owner = "sales" }
  }
}

resource "aws_db_subnet_group" "orders" {
  subnet_ids = slice(aws_subnet.database[*].id, 0, 2)
}

resource "aws_rds_cluster_parameter_group" "orders" {
  parameter {
    name         = "max_connections"
    value        = 77
    apply_method = "pending-reboot"
  }
}

resource "aws_db_parameter_group" "orders" {
  parameter {
    name  = "work_mem"
    value = 5120
  }
}

resource "aws_rds_cluster" "orders" {
  engine_version                  = "17.9"
  backup_retention_period         = 3
  preferred_backup_window         = "07:00-08:00"
  enabled_cloudwatch_logs_exports = []
  enable_http_endpoint            = true
  storage_type                    = "aurora-iopt1"

  serverlessv2_scaling_configuration {
    min_capacity = 0.5
    max_capacity = 4
  }
}

resource "aws_rds_cluster_instance" "orders" {
  instance_class               = "db.r6g.large"
  promotion_tier               = 3
  monitoring_interval          = 0
  performance_insights_enabled = false
  ca_cert_identifier           = "rds-ca-ecc384-g1"
}

resource "aws_rds_cluster_endpoint" "analytics" {
  custom_endpoint_type = "READER"
  excluded_members     = []
}

resource "aws_rds_cluster_activity_stream" "orders" {
  mode = "sync"
}

resource "aws_rds_cluster_role_association" "orders" {
  feature_name = "s3Export"
}

resource "aws_db_cluster_snapshot" "orders" {
  shared_accounts = ["222222222222"]
}

resource "aws_rds_cluster_snapshot_copy" "orders" {
  shared_accounts = ["222222222222"]
}

resource "aws_db_event_subscription" "orders" {
  event_categories = data.aws_db_event_categories.cluster.event_categories
  source_ids       = []
  enabled          = false
}

resource "aws_appautoscaling_target" "readers" {
  max_capacity = 2
}

resource "aws_appautoscaling_policy" "readers" {
  target_tracking_scaling_policy_configuration {
    target_value = 90

    predefined_metric_specification {
      predefined_metric_type = "RDSReaderAverageDatabaseConnections"
    }
  }
}

resource "aws_secretsmanager_secret_rotation" "master" {
  rotation_rules {
    automatically_after_days = 30
  }
}

resource "aws_secretsmanager_secret" "application" {
  description = "changed"
}

resource "aws_secretsmanager_secret_version" "application" {
  secret_string = "changed"
}

resource "aws_secretsmanager_secret_policy" "application" {
  block_public_policy = true
}

resource "aws_db_proxy" "orders" {
  idle_client_timeout = 600
  require_tls         = true
}

resource "aws_db_proxy_default_target_group" "orders" {
  connection_pool_config {
    max_connections_percent = 70
  }
}

resource "aws_db_proxy_endpoint" "readers" {
  vpc_security_group_ids = [aws_security_group.database.id]
}
"""


@pytest.mark.nightly
@pytest.mark.timeout(1200)
def test_each_resource_of_the_production_example_is_updated(cluster, tmp_path):
    text = (EXAMPLE.parent / "production/main.tf").read_text()
    text = re.sub(r'= "(orders|analytics)"', r'= "updated\1"', text)
    terraform = Terraform(cluster, tmp_path, text + FURTHER, provider=6)
    terraform.apply()
    (tmp_path / "override.tf").write_text(OVERRIDES)
    printed = terraform.apply()
    updated, replaced = (
        set(re.findall(rf"# (\w+)\S+ {it}", printed)) for it in ("will be updated", "must be replaced")
    )
    assert updated | replaced >= set(re.findall(r'resource "(\w+)"', OVERRIDES))
    assert not replaced & {"aws_rds_cluster", "aws_rds_cluster_instance"}
    terraform.run("destroy", "-auto-approve")
