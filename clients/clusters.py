"""The client of the control plane's cluster service. proto/clusters.proto documents the requests."""

from typing import Final

from clients.service import Service
from proto import clusters_pb2 as pb

CLUSTERS: Final = Service(pb.DESCRIPTOR)
