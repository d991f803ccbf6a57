# Paste the `export` lines that `sixfold up` prints, then:
#   terraform init
#   terraform apply -var password=choose-a-password

terraform {
  required_providers {
    aws = { source = "hashicorp/aws", version = ">= 5.100, < 7" }
  }
}

variable "password" {
  type      = string
  sensitive = true
}

variable "work_mem_kb" {
  default = 8192
}

# Sixfold has neither accounts nor EC2. The rest of this file is what you would write for Aurora.
provider "aws" {
  skip_credentials_validation = true
  skip_requesting_account_id  = true
  skip_metadata_api_check     = true
}

resource "aws_db_subnet_group" "shop" {
  name       = "shop"
  subnet_ids = ["subnet-0a", "subnet-0b", "subnet-0c"]
}

resource "aws_rds_cluster_parameter_group" "shop" {
  name   = "shop"
  family = "aurora-postgresql17"

  parameter {
    name  = "work_mem"
    value = var.work_mem_kb
  }
}

resource "aws_db_parameter_group" "shop" {
  name   = "shop"
  family = "aurora-postgresql17"
}

# PostgreSQL, with a writer and a reader.

resource "aws_rds_cluster" "shop" {
  cluster_identifier              = "shop"
  engine                          = "aurora-postgresql"
  database_name                   = "shop"
  master_username                 = "keeper"
  master_password                 = var.password
  availability_zones              = ["us-west-2a", "us-west-2b", "us-west-2c"]
  db_subnet_group_name            = aws_db_subnet_group.shop.name
  db_cluster_parameter_group_name = aws_rds_cluster_parameter_group.shop.name
  vpc_security_group_ids          = ["sg-0a"]
  enabled_cloudwatch_logs_exports = ["postgresql"]
  backup_retention_period         = 3
  storage_encrypted               = true
  apply_immediately               = true
  skip_final_snapshot             = true
  tags                            = { team = "shop" }
}

resource "aws_rds_cluster_instance" "shop" {
  count                   = 2
  identifier              = "shop-${count.index + 1}"
  cluster_identifier      = aws_rds_cluster.shop.id
  engine                  = aws_rds_cluster.shop.engine
  instance_class          = "db.r6g.large"
  db_parameter_group_name = aws_db_parameter_group.shop.name
  promotion_tier          = count.index
}

resource "aws_rds_cluster_endpoint" "reports" {
  cluster_identifier          = aws_rds_cluster.shop.id
  cluster_endpoint_identifier = "reports"
  custom_endpoint_type        = "ANY"
  static_members              = [aws_rds_cluster_instance.shop[1].id]
}

# A snapshot and a clone. Neither copies any data.

resource "aws_db_cluster_snapshot" "first" {
  db_cluster_identifier          = aws_rds_cluster.shop.id
  db_cluster_snapshot_identifier = "shop-first"
  depends_on                     = [aws_rds_cluster_instance.shop]
}

resource "aws_rds_cluster" "staging" {
  cluster_identifier  = "staging"
  engine              = "aurora-postgresql"
  skip_final_snapshot = true
  depends_on          = [aws_rds_cluster_instance.shop]

  restore_to_point_in_time {
    source_cluster_identifier  = aws_rds_cluster.shop.id
    restore_type               = "copy-on-write"
    use_latest_restorable_time = true
  }
}

# MySQL, on the same storage nodes.

resource "aws_rds_cluster" "blog" {
  cluster_identifier  = "blog"
  engine              = "aurora-mysql"
  database_name       = "blog"
  master_username     = "keeper"
  master_password     = var.password
  apply_immediately   = true
  skip_final_snapshot = true

  serverlessv2_scaling_configuration {
    min_capacity = 0.5
    max_capacity = 2
  }
}

resource "aws_rds_cluster_instance" "blog" {
  identifier         = "blog-1"
  cluster_identifier = aws_rds_cluster.blog.id
  engine             = aws_rds_cluster.blog.engine
  instance_class     = "db.serverless"
}

output "shop" {
  value = {
    writer  = aws_rds_cluster.shop.endpoint
    reader  = aws_rds_cluster.shop.reader_endpoint
    reports = aws_rds_cluster_endpoint.reports.endpoint
    port    = aws_rds_cluster.shop.port
  }
}

output "blog" {
  value = { writer = aws_rds_cluster.blog.endpoint, port = aws_rds_cluster.blog.port }
}
