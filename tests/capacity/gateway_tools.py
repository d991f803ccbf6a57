"""A cluster for the tests of PostgreSQL's gateway, and a client that speaks the wire protocol directly."""

import asyncio
import re
import socket
from urllib.request import urlopen

import psycopg

from clients.services import CLUSTERS
from cluster.routing.ports import GATEWAY_METRICS_PORT, GATEWAY_PORT
from endpoints.gateway.postgres.messages import HEAD, OPENING, field, message
from proto import clusters_pb2
from runtime.rpc.socket_transport import SocketTransport
from tests.harness.real_cluster import Cluster


class GatewayCluster(Cluster):
    """A PostgreSQL cluster whose clients connect to the gateway's own port."""

    @property
    def gateway_port(self):
        return self.port + GATEWAY_PORT

    def session(self, **more):
        return psycopg.connect(self.dsn, **{"port": self.gateway_port, "autocommit": True, **more})

    def direct(self, statement, values=None):
        with psycopg.connect(self.dsn, autocommit=True) as session:
            found = session.execute(statement, values)
            return found.fetchall() if found.description else []

    def metric(self, name):
        with urlopen(f"http://127.0.0.1:{self.port + GATEWAY_METRICS_PORT}/metrics") as page:
            label = f'.*state="{name}"' if name in ("attached", "parked", "pinned") else name
            return float(re.search(rf"^sixfold_gateway_{label}.* (\S+)$", page.read().decode(), re.M)[1])

    def until_asked(self, pid):
        """Wait until the gateway's state query is the last statement that this backend has run."""
        asked = "SELECT 1 FROM pg_stat_activity WHERE pid = %s AND state = 'idle' AND query ~ 'sixfold_session_state'"
        self.until(lambda: self.direct(asked, [pid]))

    def writer(self):
        return self.status()["writer"]

    def crash_engine(self):
        """Kill the writer without notice to its clients, and restart the same instance."""
        started = "SELECT pg_postmaster_start_time()"
        before = self.direct(started)
        writer = self.writer()
        self.kill(writer)
        self.start(writer)
        self.until(lambda: self.answers() and self.direct(started) != before)

    def change(self, **changes):
        async def ask():
            transport = SocketTransport()
            request = clusters_pb2.ChangeClusterRequest(name="main", **changes)
            await transport.call(
                self.spec().control.address,
                CLUSTERS.method(type(request)),
                request.SerializeToString(),
                timeout_s=30,
            )
            await transport.close()

        asyncio.run(ask())


def value(session, query):
    return session.execute(query).fetchone()[0]


def pid_of(session):
    return value(session, "SELECT pg_backend_pid()")


def startup(**more):
    words = {"user": "sixfold", "database": "main", **more}
    body = b"".join(f"{name}\0{text}\0".encode() for name, text in words.items()) + b"\0"
    return OPENING.pack(OPENING.size + len(body), 3 << 16) + body


class RawClient:
    """A socket that exchanges messages of PostgreSQL's wire protocol."""

    def __init__(self, port, first=None):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=100)
        self.socket.sendall(startup() if first is None else first)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def answer(self):
        """Up to ReadyForQuery or the end: error codes, tags, values, and at last the status or "closed"."""
        found = []
        while len(head := self._take(HEAD.size)) == HEAD.size:
            body = self._take(HEAD.unpack(head)[1] - 4)
            text = {b"E": field(head + body, b"C"), b"C": body[:-1], b"D": body[6:], b"Z": body}.get(head[:1])
            found += [] if text is None else [text.decode()]
            if head[:1] == b"Z":
                return found
        return [*found, "closed"]

    def _take(self, size):
        data = b""
        while len(data) < size and (more := self.socket.recv(size - len(data))):
            data += more
        return data

    def send(self, data):
        self.socket.sendall(data)
        return self.answer()

    def query(self, text):
        return self.send(message(b"Q", text.encode() + b"\0"))
