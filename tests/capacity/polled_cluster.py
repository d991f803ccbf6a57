"""A temporary cluster for tests that poll its status."""

from contextlib import contextmanager

from clients.deployment.cluster_status import status_of
from runtime.data_directory import DataDirectory
from sixfold.display.status import status_object
from sixfold.testing import Cluster, temporary_cluster


class PolledCluster(Cluster):
    """A cluster that reads its status without a command. A process for each poll would take a whole core."""

    def status(self):
        return status_object(status_of(DataDirectory(self.folder), self.name, brief=False))


@contextmanager
def polled_cluster(*options):
    with temporary_cluster(*options) as cluster:
        yield PolledCluster.of(cluster)
