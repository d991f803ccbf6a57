"""Asks a real control plane with the messages of proto/clusters.proto."""

import asyncio
from contextlib import suppress

from clients.services import CLUSTERS
from proto import clusters_pb2 as pb
from runtime.rpc.socket_transport import SocketTransport
from tests.harness.dialects import ERRORS
from volume.errors import VolumeError


class ControlPort:
    """A synchronous client of a test cluster's control plane."""

    def __init__(self, cluster):
        self.cluster = cluster

    def ask(self, request, reply=pb.ChangeReply):
        async def call():
            transport = SocketTransport()
            try:
                return await CLUSTERS.ask(transport, self.cluster.spec().control.address, request, reply, 60)
            finally:
                await transport.close()

        return asyncio.run(call())

    def find(self, name):
        return next(
            (it for it in self.ask(pb.DescribeRequest(), pb.DescribeReply).cluster if it.name == name), None
        )

    def keys(self):
        return [it.key for it in self.ask(pb.GetRecordsRequest(prefix="plane:"), pb.GetRecordsReply).record]

    def serving(self, name, count):
        def serve():
            with suppress(VolumeError):
                return [it.serves for it in self.find(name).instance] == [True] * count

        self.cluster.until(serve)
        return self.find(name)

    def value(self, address, statement):
        found = []

        def answers():
            with suppress(*ERRORS), self.cluster.connect(address) as connection:
                found.append(connection.execute(statement).fetchone()[0])
            return found

        self.cluster.until(answers)
        return found[0]
