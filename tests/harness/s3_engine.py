"""One PostgreSQL with Aurora's roles and the extension aws_s3, and the S3 server that it may use."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import psycopg

from cluster.engine import EngineName
from cluster.security.passwords import SALT_BYTES
from cluster.security.s3_access import S3Access
from cluster.settings.parameters import ClusterParameters, new_admin
from db_instance.engines.engine import DesiredParameters
from db_instance.engines.postgres.binaries import find_binaries
from runtime.clock import RealClock
from runtime.programs import package_of
from tests.harness.engine_host import EngineHost, nothing
from tests.harness.real_cluster import version_under_test
from tests.harness.s3 import KEY_ID, SECRET, S3Server, s3_server

_PASSWORD = "dummy-password"


class S3Engine:
    """The instance's event loop runs in a thread, so tests can block."""

    def __init__(self, s3: S3Server, loop: asyncio.AbstractEventLoop) -> None:
        self.s3, self.client, self._loop = s3, s3.client(), loop
        self.access = S3Access(("s3://bucket",), ("s3://bucket",), s3.url, "us-east-1", KEY_ID, SECRET)
        admin = new_admin(EngineName.POSTGRES, "master", "main", _PASSWORD, bytes(SALT_BYTES))
        self._desired = DesiredParameters(
            ClusterParameters(admin=admin), makes_accounts=True, aurora_defaults=True
        )

    def run(self, work):
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    async def start(self, folder: Path) -> None:
        self.host = EngineHost(folder, addresses=("127.0.0.1",))
        self.host.lease.until_s = RealClock().monotonic() + 3600
        self.dsn = f"host=127.0.0.1 port={self.host.port} user=sixfold dbname=main"
        package = package_of("postgres", version_under_test(EngineName.POSTGRES))
        engine = self.host.new_engine(find_binaries(package.installed / "bin"), shared_buffers="16MB")
        await engine.prepare(self._desired)
        await engine.initialise()
        await engine.start(alone=nothing)
        await engine.ready()

    def allow(self, **changes) -> None:
        """Give the engine the usual access, with these changes."""
        self.run(self.host.engine.apply(self._desired._replace(s3=replace(self.access, **changes))))

    def connect(self, user: str = "master", password: str = _PASSWORD, **options: str) -> psycopg.Connection:
        return psycopg.connect(self.dsn, user=user, password=password, autocommit=True, **options)

    def put(self, key: str, data: bytes, **more: str) -> None:
        self.client.put_object(Bucket="bucket", Key=key, Body=data, **more)

    def get(self, key: str) -> bytes:
        return self.client.get_object(Bucket="bucket", Key=key)["Body"].read()


@contextmanager
def s3_engine(folder: Path) -> Iterator[S3Engine]:
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    with s3_server() as s3:
        made = S3Engine(s3, loop)
        try:
            made.run(made.start(folder))
            made.allow()
            with made.connect() as session:
                session.execute("CREATE EXTENSION aws_s3 CASCADE")
            yield made
        finally:
            made.run(made.host.kill())
            made.run(loop.shutdown_default_executor())
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            loop.close()


def export(session, query, key, options=None, bucket="bucket", region=None):
    statement = "SELECT * FROM aws_s3.query_export_to_s3(%s, %s, %s, %s, %s)"
    return session.execute(statement, [query, bucket, key, region, options]).fetchone()


def import_(session, table, key, options="", columns="", bucket="bucket", region=None):
    statement = "SELECT aws_s3.table_import_from_s3(%s, %s, %s, %s, %s, %s)"
    return session.execute(statement, [table, columns, options, bucket, key, region]).fetchone()[0]
