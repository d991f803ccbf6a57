"""The client with which a machine joins the etcd cluster. proto/council.proto documents the request."""

from typing import Final

from clients.service import Service
from proto import council_pb2 as pb

COUNCIL: Final = Service(pb.DESCRIPTOR)
