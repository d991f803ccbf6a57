"""Asks the control plane about what operators choose. proto/clusters.proto says what each request means."""

from typing import Final

from clients.service import Service
from proto import clusters_pb2 as pb

CLUSTERS: Final = Service(pb.DESCRIPTOR)
