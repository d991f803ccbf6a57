"""Throw-away clusters for test suites (docs/guides/testing.md). Importing this package does not need pytest."""

from cluster.errors import CommandFailed
from sixfold.testing.cluster import Cluster, temporary_cluster
from sixfold.testing.database import Database

__all__ = ["Cluster", "CommandFailed", "Database", "temporary_cluster"]
