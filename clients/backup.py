"""The client of the control plane's backup service. proto/archive.proto documents the requests."""

from typing import Final

from clients.service import Service
from proto import archive_pb2 as pb

BACKUP: Final = Service(pb.DESCRIPTOR)
