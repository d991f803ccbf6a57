"""Upgrades and extensions in the model-based test. Most download binaries, so only `make model` draws them."""

import os
from typing import Final
from unittest.mock import patch

from cluster.engines.software import OFFERED
from tests.harness.s3 import s3_server
from tests.harness.s3_engine import export, import_
from tests.model.deployment import eventually
from tests.model.ledger import Violation, compare
from tests.model.operations import OPERATIONS
from tests.model.world import World

UPGRADE_WEIGHTS: Final = {"upgrade": 1.5, "add-extension": 1.0, "bucket-round-trip": 1.0}

_USES: Final = {
    "postgis": "SELECT ST_Point(1, 2)",
    "pg_stat_statements": "SELECT count(*) FROM pg_stat_statements",
}


def upgrade(world: World) -> None:
    """Later steps read, restore and backtrack to the times before it. A cluster may have the version already."""
    region = world.rng.choice(world.regions)
    name = world.rng.choice(list(region.ledger.clusters))
    arguments = ("upgrade", OFFERED[world.configuration.engine][-1], "--cluster", name)
    if world.is_global(name):
        result = region.execute(*arguments)
        if not result.returncode and "already runs" not in result.stdout:
            raise Violation("no refusal", "a region of a global database was upgraded")
        return
    with world.under_load(region, name):
        world.command(region, *arguments)
    region.ledger.clusters[name].paused = False


def add_extension(world: World) -> None:
    """One extension needs a download, and the other a preloaded library. Either restarts the instances once."""
    if world.configuration.engine != "postgres":
        return
    region, name = world.primary, world.rng.choice(list(world.primary.ledger.clusters))
    extension = world.rng.choice(list(_USES))
    world.command(region, "extensions", "add", extension, "--cluster", name)
    region.succeed("sql", "--cluster", name, _USES[extension])
    region.ledger.clusters[name].paused = False


def bucket_round_trip(world: World) -> None:
    """The object must have the ledger's rows. The table then gets its rows from that object."""
    if world.configuration.engine != "postgres":
        return
    region, name = world.primary, world.rng.choice(list(world.primary.ledger.clusters))
    key = world.new_name("model/")

    def round_trip() -> None:
        with region.writer_of(name)() as session, session.transaction():
            session.execute("CREATE EXTENSION IF NOT EXISTS aws_s3 CASCADE")
            export(session, "DELETE FROM numbers RETURNING *", key)
            import_(session, "numbers", key)

    with s3_server() as s3:
        allow = ("--import-from", "s3://bucket", "--export-to", "s3://bucket", "--endpoint", s3.url)
        with patch.dict(os.environ, s3.environment):
            world.command(region, "extensions", "s3", *allow, "--cluster", name)
        eventually("aws_s3 fails", round_trip)
        lines = s3.client().get_object(Bucket="bucket", Key=key)["Body"].read().splitlines()
    compare(key, region.ledger.clusters[name].rows, frozenset(int(each.split()[0]) for each in lines))
    region.ledger.clusters[name].paused = False


OPERATIONS["bucket-round-trip"] = bucket_round_trip
OPERATIONS["upgrade"], OPERATIONS["add-extension"] = upgrade, add_extension
