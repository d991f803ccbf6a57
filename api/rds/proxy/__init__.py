"""The operations of RDS Proxy."""
