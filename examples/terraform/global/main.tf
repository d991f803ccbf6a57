# A global database with the same names in two regions, in the shape of the global example of the module
# terraform-aws-rds-aurora. Start Sixfold with a fallback, as for ../production/main.tf, then:
#   terraform init
#   terraform apply

terraform {
  required_providers {
    aws = { source = "hashicorp/aws", version = ">= 5.100, < 7" }
  }
}

variable "password" {
  sensitive = true
}

provider "aws" {
  region                  = "eu-west-1"
  skip_metadata_api_check = true
}

provider "aws" {
  alias                   = "secondary"
  region                  = "us-east-1"
  skip_metadata_api_check = true
}

locals {
  name = "atlas"
}

resource "aws_rds_global_cluster" "atlas" {
  global_cluster_identifier = local.name
  engine                    = "aurora-postgresql"
  engine_version            = "17.5"
  database_name             = "atlas"
  storage_encrypted         = true
}

# The primary region.

data "aws_availability_zones" "primary" {}

resource "aws_vpc" "primary" {
  cidr_block = "10.0.0.0/16"
}

resource "aws_subnet" "primary" {
  count             = 3
  vpc_id            = aws_vpc.primary.id
  cidr_block        = cidrsubnet(aws_vpc.primary.cidr_block, 8, count.index)
  availability_zone = data.aws_availability_zones.primary.names[count.index]
}

resource "aws_security_group" "primary" {
  name   = local.name
  vpc_id = aws_vpc.primary.id
}

resource "aws_kms_key" "primary" {
  deletion_window_in_days = 7
}

resource "aws_db_subnet_group" "primary" {
  name       = local.name
  subnet_ids = aws_subnet.primary[*].id
  tags       = { role = "primary" }
}

resource "aws_rds_cluster" "primary" {
  cluster_identifier           = local.name
  global_cluster_identifier    = aws_rds_global_cluster.atlas.id
  engine                       = aws_rds_global_cluster.atlas.engine
  engine_version               = aws_rds_global_cluster.atlas.engine_version
  port                         = 5432
  db_subnet_group_name         = aws_db_subnet_group.primary.name
  vpc_security_group_ids       = [aws_security_group.primary.id]
  storage_encrypted            = true
  kms_key_id                   = aws_kms_key.primary.arn
  backup_retention_period      = 7
  preferred_backup_window      = "02:00-03:00"
  preferred_maintenance_window = "sun:05:00-sun:06:00"
  skip_final_snapshot          = true
  tags                         = { role = "primary" }

  database_name   = aws_rds_global_cluster.atlas.database_name
  master_username = "root"
  master_password = var.password

  # On Aurora, a secondary reports its primary here. Without this, the next apply would detach it.
  lifecycle {
    ignore_changes = [replication_source_identifier]
  }
}

resource "aws_rds_cluster_instance" "primary" {
  count                        = 2
  identifier                   = "${local.name}-${count.index}"
  cluster_identifier           = aws_rds_cluster.primary.id
  engine                       = aws_rds_global_cluster.atlas.engine
  engine_version               = aws_rds_global_cluster.atlas.engine_version
  instance_class               = "db.r6g.large"
  db_subnet_group_name         = aws_db_subnet_group.primary.name
  preferred_maintenance_window = "sun:05:00-sun:06:00"
  publicly_accessible          = false
  tags                         = { role = "primary" }
}

# The secondary region.

data "aws_availability_zones" "secondary" {
  provider = aws.secondary
}

resource "aws_vpc" "secondary" {
  provider   = aws.secondary
  cidr_block = "10.1.0.0/16"
}

resource "aws_subnet" "secondary" {
  provider          = aws.secondary
  count             = 3
  vpc_id            = aws_vpc.secondary.id
  cidr_block        = cidrsubnet(aws_vpc.secondary.cidr_block, 8, count.index)
  availability_zone = data.aws_availability_zones.secondary.names[count.index]
}

resource "aws_security_group" "secondary" {
  provider = aws.secondary
  name     = local.name
  vpc_id   = aws_vpc.secondary.id
}

resource "aws_kms_key" "secondary" {
  provider                = aws.secondary
  deletion_window_in_days = 7
}

resource "aws_db_subnet_group" "secondary" {
  provider   = aws.secondary
  name       = local.name
  subnet_ids = aws_subnet.secondary[*].id
  tags       = { role = "secondary" }
}

resource "aws_rds_cluster" "secondary" {
  provider                     = aws.secondary
  cluster_identifier           = local.name
  global_cluster_identifier    = aws_rds_global_cluster.atlas.id
  engine                       = aws_rds_global_cluster.atlas.engine
  engine_version               = aws_rds_global_cluster.atlas.engine_version
  port                         = 5432
  db_subnet_group_name         = aws_db_subnet_group.secondary.name
  vpc_security_group_ids       = [aws_security_group.secondary.id]
  storage_encrypted            = true
  kms_key_id                   = aws_kms_key.secondary.arn
  backup_retention_period      = 7
  preferred_backup_window      = "02:00-03:00"
  preferred_maintenance_window = "sun:05:00-sun:06:00"
  skip_final_snapshot          = true
  tags                         = { role = "secondary" }

  source_region = "eu-west-1"
  depends_on    = [aws_rds_cluster_instance.primary]

  lifecycle {
    ignore_changes = [replication_source_identifier]
  }
}

resource "aws_rds_cluster_instance" "secondary" {
  provider                     = aws.secondary
  count                        = 2
  identifier                   = "${local.name}-${count.index}"
  cluster_identifier           = aws_rds_cluster.secondary.id
  engine                       = aws_rds_global_cluster.atlas.engine
  engine_version               = aws_rds_global_cluster.atlas.engine_version
  instance_class               = "db.r6g.large"
  db_subnet_group_name         = aws_db_subnet_group.secondary.name
  preferred_maintenance_window = "sun:05:00-sun:06:00"
  publicly_accessible          = false
  tags                         = { role = "secondary" }
}

output "global_writer" {
  value = aws_rds_global_cluster.atlas.endpoint
}

output "writer" {
  value = aws_rds_cluster.primary.endpoint
}

output "secondary_reader" {
  value = aws_rds_cluster.secondary.reader_endpoint
}
