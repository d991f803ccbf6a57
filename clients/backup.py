"""Asks the control plane about backups. proto/archive.proto says what each request means."""

from typing import Final

from clients.service import Service
from proto import archive_pb2 as pb

BACKUP: Final = Service(pb.DESCRIPTOR)
