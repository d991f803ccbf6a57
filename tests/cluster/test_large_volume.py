"""A real cluster whose volume has 128 TiB. Nearly all of its pages only count as used."""

import asyncio
import random
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path

import psycopg
import pytest

from db_instance.files.pages import GROUP_PAGES, PAGE, TEMPORARY_FIRST, Run
from runtime.clock import RealClock
from runtime.rpc.socket_transport import SocketTransport
from tests.cluster.restore_loop import TimedLedger, lose_everything, under_load
from tests.harness import real_cluster
from tests.harness.ledger import until_acknowledged
from tests.harness.real_cluster import Cluster
from tests.harness.sparse_volume import filler_pages
from volume.ids import WIDE_FIRST
from volume.limits import VOLUME_BYTES_MAX, VOLUME_RESERVE_BYTES
from volume_client.control_client import VolumeControl
from volume_client.volume import Volume, VolumeSettings

_SEGMENT_SIZE = "7000GiB"
"""The volume has 19 groups. One of them crosses 8 TiB, and one crosses page 2**32."""

_RESERVE_PAGES = VOLUME_RESERVE_BYTES // PAGE
_ROWS = "SELECT count(*), sum(length(filler)), count(DISTINCT filler) FROM large"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    yield (made := Cluster(tmp_path))
    made.down()


def _grow(cluster: Cluster, usable: Sequence[Run]) -> None:
    """Take the writer's place for a moment, and mark all other pages of the volume as used."""

    async def fill() -> None:
        transport = SocketTransport()
        control = VolumeControl(transport, cluster.spec().control.address, "db1")
        volume = await Volume.open(control, RealClock(), random.Random(1), VolumeSettings("az1"))
        await volume.grow(TEMPORARY_FIRST - 1)
        await volume.durable(volume.commit(filler_pages(usable)))
        await volume.close()
        await transport.close()

    cluster.must("clusters", "stop", "main")
    cluster.until(lambda: "db1" not in cluster.pids())
    asyncio.run(fill())
    cluster.must("clusters", "start", "main")
    cluster.until(cluster.answers)


def _top(pages: int) -> Run:
    return Run(TEMPORARY_FIRST - pages, pages)


def _remove_c_extensions(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for package in real_cluster._ROOT.glob("*/__init__.py"):
        if package.parent.name != "tests":
            ignored = shutil.ignore_patterns("*.so")
            shutil.copytree(package.parent, folder / package.parent.name, ignore=ignored)
    # Otherwise an editable installation finds its own module.
    (folder / "native/_core.py").write_text("raise ModuleNotFoundError\n")
    monkeypatch.setattr(real_cluster, "_ROOT", folder)


def _load(cluster: Cluster) -> tuple[int, ...]:
    with cluster.connect() as connection:
        connection.execute("CREATE TABLE large (id int PRIMARY KEY, filler text)")
        connection.execute("INSERT INTO large VALUES (0, 'a')")
        for step in range(15):
            connection.execute(
                f"INSERT INTO large SELECT id + {2**step}, repeat(md5(concat(filler, id, {step})), 20) FROM large"
            )
        return connection.execute(_ROWS).fetchone()


@pytest.mark.parametrize(
    "is_native", [pytest.param(True, marks=pytest.mark.long), pytest.param(False, marks=pytest.mark.nightly)]
)
def test_high_pages_survive_a_failover_a_clone_and_a_restore(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_native: bool
) -> None:
    if not is_native:
        _remove_c_extensions(tmp_path / "source", monkeypatch)
    with Cluster(tmp_path) as cluster:
        cluster.up("--segment-size", _SEGMENT_SIZE)
        ledger = TimedLedger(cluster)
        ledger.set_up()
        _grow(cluster, [Run(WIDE_FIRST - 500, 1200), Run(2**32 - 500, 1000), _top(_RESERVE_PAGES + 2**20)])
        rows = _load(cluster)
        cluster.must("instances", "add")
        assert not cluster.unequal_readers()
        with under_load(ledger, random.Random(1)):
            until_acknowledged(ledger, 100)
            cluster.kill("db1")
            until_acknowledged(ledger, 100)
        cluster.start("db1")
        assert not cluster.unequal_readers()
        status = cluster.status()
        assert {"core" in node["missing_native"] for node in status["nodes"]} == {not is_native}
        assert status["volume"]["used_up_to"] > VOLUME_BYTES_MAX - 2 * VOLUME_RESERVE_BYTES
        cluster.must("clone", "copy")
        with cluster.writer_of("copy")() as connection:
            assert connection.execute(_ROWS).fetchone() == rows
        assert not cluster.damage("copy")

        lose_everything(cluster, ledger, tmp_path / "backup", random.Random(1), load_s=0)
        with cluster.connect() as connection:
            assert connection.execute(_ROWS).fetchone() == rows
        assert not cluster.damage()


@pytest.mark.long
def test_a_full_volume_fails_only_the_statement(cluster: Cluster) -> None:
    cluster.up("--copies=1", "--segment-size", _SEGMENT_SIZE)
    _grow(cluster, [_top(_RESERVE_PAGES + GROUP_PAGES // 2)])
    with cluster.connect() as connection:
        connection.execute("CREATE TABLE kept AS SELECT 1 AS n; CREATE UNLOGGED TABLE large (filler text)")
        with pytest.raises(psycopg.errors.DiskFull):
            connection.execute("INSERT INTO large SELECT repeat('x', 1000) FROM generate_series(1, 500000)")
        for statement in ("UPDATE kept SET n = 2", "DROP TABLE large", "CHECKPOINT"):
            connection.execute(statement)
        assert connection.execute("TABLE kept").fetchone() == (2,)
    cluster.until(lambda: "volume.full" in cluster.logs()["db1"])
