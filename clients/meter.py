"""Asks the control plane's meter. proto/meter.proto says what each request means."""

from typing import Final

from clients.service import Service
from proto import meter_pb2 as pb

METER: Final = Service(pb.DESCRIPTOR)
