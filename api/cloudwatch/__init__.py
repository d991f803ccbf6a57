"""CloudWatch's operations, and Aurora's metrics."""
