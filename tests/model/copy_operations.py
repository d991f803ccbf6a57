"""The operation of the model-based test that copies a data directory, and later puts the copy back."""

import shutil
import subprocess

from cluster.engine import EngineName
from tests.model.deployment import Deployment
from tests.model.operations import LONG_WEIGHTS, operation
from tests.model.world import World
from volume.ids import MAIN_VOLUME


def _add_reader(region: Deployment) -> str:
    before = region.spec().instances_of(MAIN_VOLUME)
    region.succeed("instances", "add")
    (added,) = {each.id for each in region.spec().instances_of(MAIN_VOLUME)} - {each.id for each in before}
    return added


def _write_tables(region: Deployment) -> None:
    """Make the engine write its changed blocks to the volume."""
    is_postgres = region.engine is EngineName.POSTGRES
    with region.connect() as connection:
        for statement in (
            ["CHECKPOINT"] if is_postgres else ["FLUSH TABLES numbers FOR EXPORT", "UNLOCK TABLES"]
        ):
            connection.execute(statement)


@operation(1, LONG_WEIGHTS)
def roll_back(world: World) -> None:
    """Discard a change by putting back a copy. The caches of the discarded history stay in `--cache-dir`."""
    region, copy = world.primary, world.folder / "copy"
    if len(world.regions) > 1 or region.ledger.backups:  # they would keep the discarded history
        return
    (caches := world.folder / "caches").mkdir(exist_ok=True)
    region.succeed("down")
    subprocess.run(["cp", "-a", region.folder.path, copy], check=True)

    region.succeed("up", "--detach", f"--cache-dir={caches}")
    region.rows(MAIN_VOLUME)
    region.succeed("sql", "UPDATE numbers SET id = -id")
    _write_tables(region)
    _add_reader(region)
    region.wait_for_instances(MAIN_VOLUME, frozenset(-each for each in region.ledger.main.rows))
    region.succeed("down")
    shutil.rmtree(region.folder.path)
    copy.rename(region.folder.path)

    world.command(region, "up", "--detach", f"--cache-dir={caches}")
    region.rows(MAIN_VOLUME)
    with region.connect() as connection:  # the LSN passes that of the discarded history
        connection.execute("CREATE TABLE other_work (filler text)")
        for _ in range(200):
            connection.execute("INSERT INTO other_work VALUES (%s)", [world.rng.randbytes(20_000).hex()])
        connection.execute("DROP TABLE other_work")
    region.ledger.main.paused = False
    _write_tables(region)
    added = _add_reader(region)
    world.check_region(region)
    region.succeed("failover")
    world.check_region(region)
    if region.status()["writer"] == added:
        region.succeed("failover")
    region.succeed("instances", "remove", added)
