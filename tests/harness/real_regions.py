"""Real clusters that are regions of one database, and all SQL that their tests use."""

import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

from cluster.engine import EngineName
from tests.harness.delay_relay import DelayRelay
from tests.harness.dialects import ERRORS, Connection, unequal_readers
from tests.harness.real_cluster import Cluster

_FAR, _FAR_CONTROL, _CONTROL = 8, 18, 10
"""Counted from a cluster's first port. The cluster does not use the first two."""

_CONNECT_S: Final = 15


class Rows:
    """A session with a table of numbers."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def __enter__(self) -> "Rows":
        return self

    def __exit__(self, *_: object) -> None:
        self._connection.close()

    def create(self) -> None:
        self._connection.execute("CREATE TABLE numbers (n bigint PRIMARY KEY)")

    def add(self, number: int) -> None:
        self._connection.execute("INSERT INTO numbers VALUES (%s)", [number])

    def above(self, number: int) -> set[int]:
        return {n for (n,) in self._connection.execute("SELECT n FROM numbers WHERE n > %s", [number])}

    def waiting_commits(self, engine: EngineName) -> int:
        return self._connection.execute(
            "SELECT 1 FROM performance_schema.processlist WHERE state LIKE 'Waiting for semi-sync ACK%'"
            if engine is EngineName.MYSQL
            else "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
        ).rowcount

    def kept_logs(self) -> int:
        return self._connection.execute(
            "SELECT 1 FROM pg_replication_slots WHERE slot_name <> 'sixfold_readers'"
        ).rowcount


class RealRegion(Cluster):
    """One region of a global database. Other regions reach it through a relay that delays and can be cut."""

    def __init__(self, folder: Path, one_way_s: float, engine: EngineName) -> None:
        folder.mkdir()
        super().__init__(folder, engine=engine)
        self.name = folder.name
        self.url = f"127.0.0.1:{self.port + _FAR}"
        ports = {self.port + _FAR: self.port, self.port + _FAR_CONTROL: self.port + _CONTROL}
        self.relay = DelayRelay(ports, one_way_s)

    def writing(self) -> Rows:
        return Rows(self.dialect.connect("127.0.0.1", self.port, _CONNECT_S))

    def reading(self) -> Rows:
        return Rows(self.dialect.connect("127.0.0.1", self.port + 1, _CONNECT_S))

    def add(self, number: int) -> None:
        with self.writing() as rows:
            rows.add(number)

    def numbers(self) -> set[int] | None:
        """What the reader endpoint answers; None if it does not."""
        try:
            with self.reading() as rows:
                return rows.above(0)
        except ERRORS:
            return None

    def numbers_in(self, *options: str) -> set[int]:
        printed = self.must("sql", *options, "SELECT concat('n=', n) AS marked FROM numbers")
        return set(map(int, re.findall(r"n=(\d+)", printed)))

    def unequal_to(self, primary: "RealRegion") -> list[str]:
        """Wait until each instance here has the primary's rows and GTIDs. Returns what is still wrong."""
        return unequal_readers(primary.connect, self.instances_of(), self._deadline_s)

    def until_it_has(self, numbers: set[int]) -> None:
        self.until(lambda: self.numbers() == numbers)

    def regions(self) -> dict[str, Any]:
        return self.status()["regions"] or {}

    def follows(self, primary: "RealRegion") -> bool:
        found = self.regions()
        states = {each["name"]: each["state"] for each in found.get("members", ())}
        return found.get("primary") == primary.name and states[self.name] == states[primary.name] == "ok"


def cut(regions: list[RealRegion], *, is_cut: bool = True) -> None:
    for each in regions:
        each.relay.is_cut = is_cut


@contextmanager
def global_database(
    folder: Path,
    count: int,
    one_way_s: float = 0.0,
    readers: int = 0,
    engine: EngineName = EngineName.POSTGRES,
) -> Iterator[list[RealRegion]]:
    """The first region is the primary, and has an empty table."""
    backup, regions = str(folder / "backup"), list[RealRegion]()
    with ExitStack() as stack:
        for number in range(1, count + 1):
            region = RealRegion(folder / f"region{number}", one_way_s, engine)
            stack.callback(region.relay.close)
            stack.callback(region.down)
            options = (
                "--readers",
                str(readers),
                "--set",
                region.dialect.LITTLE_MEMORY,
            )  # they share a machine
            if regions:
                own = ("--own-url", region.url, "--base-port", str(region.port))
                region.must("regions", "follow", regions[0].url, "--from", backup, *own, *options)
            else:
                region.up(*options)
                with region.writing() as rows:
                    rows.create()
                region.must("backups", "enable", backup)
            regions.append(region)
        yield regions
