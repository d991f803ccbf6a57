"""The RDS operations on engines, their versions and their parameter groups."""
