"""The client of the control plane's machine service. proto/machines.proto documents the requests."""

from typing import Final

from clients.service import Service
from proto import machines_pb2 as pb

MACHINES: Final = Service(pb.DESCRIPTOR)
