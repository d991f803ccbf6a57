"""Upgrades and extensions in the model-based test. They download binaries, so only `make model` draws them."""

from typing import Final

from cluster.engines.software import OFFERED
from tests.model.ledger import Violation
from tests.model.operations import OPERATIONS
from tests.model.world import World

UPGRADE_WEIGHTS: Final = {"upgrade": 1.5, "add-extension": 1.0}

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


OPERATIONS["upgrade"], OPERATIONS["add-extension"] = upgrade, add_extension
