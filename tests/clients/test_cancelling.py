"""A request to cancel a query that reaches another instance ends no session there."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psycopg
import pymysql
import pytest

from cluster.routing.ports import GATEWAY_PORT
from endpoints.gateway.postgres.messages import CANCEL, OPENING
from sixfold.testing.drivers import rows
from tests.harness.waiting import wait_until


def test_a_connection_id_of_one_mysql_instance_is_unknown_at_another(mysql) -> None:
    at_reader = mysql.where | {"port": mysql.cluster.port + 1}
    with pymysql.connect(**mysql.where) as writer, pymysql.connect(**at_reader) as reader:
        assert rows(reader, "SELECT @@read_only") == [(1,)]
        ids = [rows(each, "SELECT connection_id()")[0][0] for each in (writer, reader)]
        assert abs(ids[0] - ids[1]) > 1000  # more than either has counted
        with pytest.raises(pymysql.OperationalError, match="Unknown thread id"):
            rows(reader, f"KILL QUERY {ids[0]}")


def test_a_postgresql_cancel_request_needs_the_key_of_its_session(server) -> None:
    """Each instance has its own PID namespace, so only the key tells their sessions apart."""
    with ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor())
        holder, other = (stack.enter_context(psycopg.connect(server.conninfo, autocommit=True)) for _ in "ab")
        holder.execute("SELECT pg_advisory_lock(1)")
        waiting = pool.submit(other.execute, "SELECT pg_advisory_lock(1)")
        wait_until(lambda: holder.execute("SELECT FROM pg_locks WHERE NOT granted").rowcount)
        for port in (server.port, server.port + 1, server.port + GATEWAY_PORT):
            with socket.create_connection((server.host, port), 30) as request:
                request.sendall(OPENING.pack(16, CANCEL) + other.info.backend_pid.to_bytes(4) + bytes(4))
                request.recv(1)
        holder.close()
        assert waiting.result()
