"""Asks the control plane about machines. proto/machines.proto says what each request means."""

from typing import Final

from clients.service import Service
from proto import machines_pb2 as pb

MACHINES: Final = Service(pb.DESCRIPTOR)
