"""The control plane's services that need no code besides their messages. The files in proto/ document the requests."""

from typing import Final

from clients.service import Service
from proto import (
    archive_pb2,
    clusters_pb2,
    etcd_members_pb2,
    machines_pb2,
    meter_pb2,
    operations_pb2,
    restore_pb2,
    upgrades_pb2,
)

BACKUP: Final = Service(archive_pb2.DESCRIPTOR)
CLUSTERS: Final = Service(clusters_pb2.DESCRIPTOR)
ETCD_MEMBERSHIP: Final = Service(etcd_members_pb2.DESCRIPTOR)
"""The service through which a machine joins the etcd cluster."""
MACHINES: Final = Service(machines_pb2.DESCRIPTOR)
METER: Final = Service(meter_pb2.DESCRIPTOR)
OPERATIONS: Final = Service(operations_pb2.DESCRIPTOR)
RESTORES: Final = Service(restore_pb2.DESCRIPTOR)
UPGRADES: Final = Service(upgrades_pb2.DESCRIPTOR)
