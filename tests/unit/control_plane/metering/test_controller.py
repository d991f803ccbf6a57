"""The meter with real metadata: a new leader knows what its predecessor has shown."""

import json
import time

import pytest

from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.metering.controller import UsageMeter
from control_plane.metering.rpc import MeterHandlers
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.rpc_clients import RpcClients
from control_plane.state import rules
from control_plane.state.api_records import put_api_records
from control_plane.state.models.core import ApiRecord, Instance, InstanceReport
from proto import meter_pb2 as pb
from runtime.clock import RealClock
from runtime.rpc.socket_transport import SocketTransport


@pytest.fixture
async def metadata(tmp_path):
    made = Metadata(SqliteStore(tmp_path / "metadata.db"))
    await made.change(rules.put_nodes, [], [Instance("db1", "az1", "127.0.0.1:1")])
    await made.change(rules.create_volume, "main", 1 << 20)
    yield made
    await made.close()


async def test_an_instance_class_is_saved_before_the_bill_shows_it(metadata):
    poller = NodePoller(RpcClients(SocketTransport()), metadata, RealClock())
    meter, started_s = UsageMeter(metadata, poller, RealClock()), time.time()
    meter.ready.set()
    for version, size in enumerate(["db.r6g.large", "db.r6g.xlarge"]):
        record = ApiRecord("db:db1", json.dumps({"DBInstanceClass": size}), version, "main", "db1")
        await metadata.change(put_api_records, [record])
        poller.note_instance("db1", InstanceReport(counts={"started_s": started_s, "age_s": version + 1}))
        (shown,) = (await MeterHandlers(meter).get_usage(pb.GetUsageRequest())).usage
        assert shown.instances[-1].size == size
        (saved,) = (await metadata.state()).meter.usage
        assert [each.size for each in saved.instances] == [each.size for each in shown.instances]
