"""What an instance does for its engine, on a plain folder instead of a volume: it renews a lease.

python -m tests.harness.engine_host FOLDER PORT     starts PostgreSQL there, for tests that kill or stop an instance
"""

import asyncio
import sys
from pathlib import Path
from typing import Self

import psycopg
import pymysql

from db_instance.engines.data_directory import output_of
from db_instance.engines.engine import EngineEnvironment
from db_instance.engines.lease_file import LeaseFile
from db_instance.engines.owner import engine_user
from db_instance.engines.postgres.binaries import Binaries, find_binaries
from db_instance.engines.postgres.server import Postgres
from runtime.clock import RealClock
from tests.harness.ports import free_ports

LEASE_S = 2.0


class EngineHost:
    """A stand-in for the instance around one engine. The engine is killed when the `async with` block ends."""

    def __init__(
        self, folder: Path, port: int = 0, addresses: tuple[str, ...] = ("127.0.0.11", "127.0.0.1")
    ) -> None:
        self.port = port or free_ports(1)
        self.volume, self.local = folder / "volume", folder / "local"
        for made in (self.volume, self.local):
            made.mkdir(exist_ok=True)
        self.lease = LeaseFile()
        self.addresses = addresses
        self.binaries = find_binaries(None)
        self.engine = self.new_engine()

    async def __aenter__(self) -> Self:
        self.renewing = asyncio.create_task(self._renew())
        await asyncio.sleep(0)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.kill()
        self.renewing.cancel()

    async def _renew(self) -> None:
        while True:
            self.lease.until_s = RealClock().monotonic() + LEASE_S
            await asyncio.sleep(LEASE_S / 8)

    @property
    def place(self) -> EngineEnvironment:
        return EngineEnvironment(
            self.volume,
            self._read,
            self._copy_in,
            nothing,
            self.local,
            self.lease,
            self.addresses,
            self.port,
            engine_user(),
        )

    def new_engine(self, binaries: Binaries | None = None, **settings: str) -> Postgres:
        self.engine = Postgres(self.place, binaries or self.binaries, settings, RealClock())
        return self.engine

    async def _read(self, path: str, part: range | None = None) -> bytes | None:
        try:
            content = (self.volume / path).read_bytes()
        except (FileNotFoundError, NotADirectoryError):  # the engine may remove its files at any moment
            return None
        return content if part is None else content[part.start : part.stop]

    async def _copy_in(self, folder: Path, name: str) -> None:
        copied = await output_of("cp", "-r", "--preserve=mode,ownership", folder, self.volume / name)
        assert copied is not None

    async def start(self, **settings: str) -> Postgres:
        """A new run of the engine; clients are served when this returns."""
        engine = self.new_engine(**settings)
        await engine.initialise()
        await engine.start(alone=nothing)
        await engine.ready()
        return engine

    async def kill(self) -> None:
        self.engine.kill()
        await self.engine.ended

    async def connect(self, host: str = "127.0.0.1", **options: str) -> psycopg.AsyncConnection:
        return await psycopg.AsyncConnection.connect(
            host=host, port=self.port, autocommit=True, **{"user": "sixfold", "dbname": "main", **options}
        )

    async def connect_to_mysql(self, host: str = "127.0.0.1", **options: object) -> pymysql.Connection:
        """Connect in a thread, because the engine asks this event loop whether to admit the client."""
        return await asyncio.to_thread(pymysql.connect, host=host, port=self.port, user="sixfold", **options)

    async def sql(self, text: str, host: str = "127.0.0.1", **options: str) -> list[tuple]:
        async with await self.connect(host, **options) as connection:
            cursor = await connection.execute(text)
            return await cursor.fetchall() if cursor.description else []


async def nothing() -> None:
    """There is no older writer to wait for, and a plain folder needs no commit."""


async def main(folder: Path, port: int) -> None:
    async with EngineHost(folder, port) as host:
        await host.start()
        print("ready", flush=True)
        await host.engine.ended


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), int(sys.argv[2])))
