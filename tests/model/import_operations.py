"""Imports that follow a plain server, and the three ways to end them, in the model-based test."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

from cluster.engine import EngineName
from sixfold.testing.drivers import DRIVERS, rows
from tests.harness.import_sources import PASSWORD, contents, execute, shop_source, writing
from tests.model.deployment import eventually
from tests.model.ledger import Violation
from tests.model.operations import LONG_WEIGHTS, operation
from tests.model.world import World

_LEFT_AT_SOURCE = "SELECT slot_name FROM pg_replication_slots UNION ALL SELECT pubname FROM pg_publication"


@contextmanager
def _following(world: World, *, is_interrupted: bool = False, ends_equal: bool = False) -> Iterator[str]:
    """Yield a cluster that follows a source. The block ends the import, which must leave nothing there."""
    region, name, password = world.primary, world.new_name("imported"), world.folder / "source-password"
    password.write_text(PASSWORD)
    is_postgres = region.engine is EngineName.POSTGRES
    with shop_source(region.engine) as source, source.connect() as old:
        execute(old, *['DROP TABLE "Large"'] * is_postgres)
        with writing(source), nullcontext() if is_interrupted else world.uninterrupted():
            world.command(region, "import", name, "--from", source.url, "--password-file", str(password))
        yield name
        if is_postgres and (left := rows(old, _LEFT_AT_SOURCE)):
            raise Violation("an import has left objects at its source", str(left))
        if ends_equal:
            url = f"{source.url.partition(':')[0]}://sixfold@{region.spec().endpoint_of(name)}/my_shop"
            with eventually("no writer", lambda: DRIVERS[region.engine].connect(url)) as new:
                if contents(new) != contents(old):
                    raise Violation("wrong rows", f"{name} differs from its source")
    if name in region.listed():
        region.succeed("clusters", "delete", name)


def _end(world: World, *words: str) -> None:
    world.command(
        world.primary, *words, done=lambda: "nothing to cut over" in world.primary.execute(*words).stdout
    )


@operation(0.3, LONG_WEIGHTS)
def import_live(world: World) -> None:
    with _following(world, is_interrupted=True, ends_equal=True) as name:
        world.primary.succeed("cut-over", name)


@operation(0.3, LONG_WEIGHTS)
def cut_over(world: World) -> None:
    with _following(world, ends_equal=True) as name:
        _end(world, "cut-over", name)


@operation(0.1, LONG_WEIGHTS)
def abandon(world: World) -> None:
    with _following(world) as name:
        _end(world, "cut-over", name, "--abandon")


@operation(0.1, LONG_WEIGHTS)
def delete_import(world: World) -> None:
    with _following(world) as name:
        world.command(
            world.primary, "clusters", "delete", name, done=lambda: name not in world.primary.listed()
        )
