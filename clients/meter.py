"""The client of the control plane's usage meter. proto/meter.proto documents the requests."""

from typing import Final

from clients.service import Service
from proto import meter_pb2 as pb

METER: Final = Service(pb.DESCRIPTOR)
