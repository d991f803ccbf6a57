"""What IAM logins, gateways and AWS's drivers need from PostgreSQL."""
