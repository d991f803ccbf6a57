"""The major upgrade in the model-based test. It downloads another version, so only `make model` draws it."""

from typing import Final

from cluster.software import OFFERED
from tests.model.ledger import Violation
from tests.model.operations import OPERATIONS
from tests.model.world import World

UPGRADE_WEIGHTS: Final = {"upgrade": 1.5}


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


OPERATIONS["upgrade"] = upgrade
