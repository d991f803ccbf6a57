"""The client of the control plane's restore service. proto/restore.proto documents the request."""

from typing import Final

from clients.service import Service
from proto import restore_pb2 as pb

RESTORES: Final = Service(pb.DESCRIPTOR)
