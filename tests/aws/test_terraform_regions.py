"""Terraform's aws_rds_global_cluster on two real regions."""

import pytest

from tests.aws.aws_tools import url_of
from tests.aws.terraform import Terraform
from tests.harness.real_regions import global_database

FILE = """
provider "aws" {
  skip_credentials_validation = true
  skip_requesting_account_id  = true
  skip_metadata_api_check     = true
  endpoints {
    rds = "URL"
  }
}

resource "aws_rds_global_cluster" "world" {
  global_cluster_identifier    = "world"
  source_db_cluster_identifier = "arn:aws:rds:us-west-2:000000000000:cluster:main"
  force_destroy                = true
  tags                         = { team = "ops" }
}

output "writers" {
  value = sort([for each in aws_rds_global_cluster.world.global_cluster_members : tostring(each.is_writer)])
}
"""


@pytest.mark.timeout(600)
def test_apply_lists_the_regions_and_destroy_detaches_them(tmp_path):
    with global_database(tmp_path, 2) as (one, two):
        terraform = Terraform(one, tmp_path / "terraform", FILE.replace("URL", url_of(one)))
        terraform.apply()
        assert terraform.outputs() == {"writers": ["false", "true"]}
        terraform.run("destroy", "-auto-approve")
        one.add(1)
        two.add(2)
        assert (one.numbers(), two.numbers()) == ({1}, {2})
