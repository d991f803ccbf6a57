"""The engine is a field of each cluster: copies, instances and backups inherit it."""

import asyncio
import json
import sqlite3
from dataclasses import replace

import pytest

from backup.contents import BaseBackup, ClusterProperties, LogPosition
from backup.restore_plan import RestorePlan
from cluster.engine import EngineName
from cluster.writer_term import WriterTerm
from control_plane.clusters.volume_rpc import VolumeHandlers
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.state import rules
from control_plane.state.models.core import Instance, RestoreSpec
from control_plane.state.volumes.backups import properties_of
from control_plane.volumes.restore_rules import begin_restore
from proto.clusters_pb2 import MakeClusterRequest
from tests.unit.volume_client.volume_world import in_world
from volume.errors import InvalidRequest
from volume.timeline import Timeline


async def _create(world, name, source="", engine=""):
    world.clusters._machines.place = lambda spec, _: replace(spec, id=f"{spec.cluster}-db1")
    source = source or ("" if engine else "main")
    await world.handlers().make_cluster(
        MakeClusterRequest(name=name, source=source, engine=engine, with_writer=True)
    )
    return {each.id: each.engine for each in world.metadata.known.instances if each.cluster != "main"}


def test_one_control_plane_has_clusters_of_both_engines():
    async def scene(world):
        await _create(world, "shop", engine="mysql")
        volume = await world.open("shop-db1", "shop")
        await world.commit(volume)
        await _create(world, "copy", "shop")
        assert await _create(world, "dev") == {
            "shop-db1": "mysql",
            "copy-db1": "mysql",
            "dev-db1": "postgres",
        }

        await world.metadata.change(rules.promote, "shop", WriterTerm(1, "shop-db1", "the first writer", 0.0))
        await world.forks.fork("shop", "shop+1")
        await world.metadata.change(rules.replace_volume, "shop", "shop+1", "shop~1", 1.0)
        listed = await VolumeHandlers(world.metadata, world.node_poller, world.clusters).get_clusters(None)
        engines = {each.volume.name: each.volume.engine for each in listed.cluster}
        assert engines == {"main": "postgres", "dev": "postgres"} | dict.fromkeys(
            ["shop", "shop~1", "copy"], "mysql"
        )
        await volume.close()

    in_world(scene)


def test_a_wrong_request_makes_no_cluster():
    async def scene(world):
        for name, source, engine, message in (
            ("a", "", "oracle", "the engines are postgres and mysql"),
            ("a", "main", "mysql", "the engine of its source, which is PostgreSQL"),
            ("main", "", "mysql", "already the name"),
            ("a b", "", "mysql", "is not a valid name"),
        ):
            with pytest.raises(InvalidRequest, match=message):
                await _create(world, name, source, engine)
        assert len((await world.metadata.state()).volumes()) == 1

        made = await asyncio.gather(
            *(_create(world, "a", engine=it) for it in EngineName), return_exceptions=True
        )
        assert [type(each) for each in made] == [dict, InvalidRequest]

    in_world(scene)


def test_a_backup_keeps_the_engine_and_only_its_settings():
    async def scene(world):
        shop = (await world.metadata.change(rules.create_volume, "shop", 1 << 20, EngineName.MYSQL)).volume(
            "shop"
        )
        state, configured = await world.metadata.state(), ClusterProperties(0, settings=("work_mem=8MB",))
        assert properties_of(state, state.volume("main").id, configured).settings == configured.settings
        facts = properties_of(state, shop.id, configured)
        assert (facts.engine, facts.settings) == ("mysql", ())

        mark = LogPosition(1, 1, Timeline(1, ()), (1,))
        arguments = (
            RestoreSpec("new", "/b"),
            "",
            RestorePlan(mark, facts, BaseBackup(mark, ())),
            world.node_poller.fit(),
            1,
        )
        assert begin_restore(state, *arguments).volumes()[-1].engine == "mysql"
        with pytest.raises(InvalidRequest, match="is of MySQL, but the instances of new run PostgreSQL"):
            begin_restore(replace(state, instances=(Instance("db1", "az1", "", cluster="new"),)), *arguments)

    in_world(scene)


async def test_metadata_of_format_4_means_postgres(tmp_path):
    metadata = Metadata(SqliteStore(tmp_path / "metadata.db"))
    volume = (await metadata.change(rules.create_volume, "main", 1 << 20)).volume("main")
    await metadata.close()
    with sqlite3.connect(tmp_path / "metadata.db") as db:
        record = json.loads(db.execute("SELECT value FROM record WHERE key = 'volume/1'").fetchone()[0])
        del record["volume"]["engine"]
        db.execute("UPDATE record SET value = ? WHERE key = 'volume/1'", (json.dumps(record).encode(),))
        db.execute("PRAGMA user_version = 4")
    db.close()
    metadata = Metadata(SqliteStore(tmp_path / "metadata.db"))
    assert (await metadata.state()).volume("main") == volume
    await metadata.close()
