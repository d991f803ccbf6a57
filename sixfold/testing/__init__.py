"""Throw-away clusters for test suites (docs/guides/testing.md). Importing this package does not need pytest."""

from operations.errors import CommandFailed
from sixfold.testing.cluster import Cluster
from sixfold.testing.database import Database
from sixfold.testing.temporary import temporary_cluster

__all__ = ["Cluster", "CommandFailed", "Database", "temporary_cluster"]
