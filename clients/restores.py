"""Asks the control plane for a restore. proto/restore.proto says what the request means."""

from typing import Final

from clients.service import Service
from proto import restore_pb2 as pb

RESTORES: Final = Service(pb.DESCRIPTOR)
