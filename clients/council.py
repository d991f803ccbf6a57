"""Asks the leading control plane for a seat. proto/council.proto says what the request means."""

from typing import Final

from clients.service import Service
from proto import council_pb2 as pb

COUNCIL: Final = Service(pb.DESCRIPTOR)
