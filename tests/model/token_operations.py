"""A pull request's clone in the model-based test: a clone token creates, reuses, resets and deletes it."""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from unittest.mock import patch
from urllib.parse import urlsplit

from sixfold.testing.drivers import DRIVERS, rows
from tests.model.deployment import Deployment, eventually
from tests.model.ledger import ClusterModel, Rows, Violation, compare
from tests.model.operations import LONG_WEIGHTS, make_room, operation
from tests.model.world import World
from volume.ids import MAIN_VOLUME

_OF_SOURCE = "of-source"


@contextmanager
def _as_ci(region: Deployment) -> Iterator[str]:
    """Yield the option with which a command sends a new token. It owns the clones of the earlier ones."""
    token = eventually("no token", lambda: region.json("tokens", "create", "ci", "--clones-of", MAIN_VOLUME))
    with patch.dict(os.environ, SIXFOLD_TOKEN=token["token"]):
        yield f"--control={region.spec().control.address}"


def _clone(world: World, name: str, user: str) -> str:
    with _as_ci(world.primary) as control:
        printed = world.command(world.primary, "clone", name, "--reuse", "--login", user, "--json", control)
    return json.JSONDecoder().raw_decode(printed, printed.index('{"'))[0]["url"]


def _own_clone(world: World) -> tuple[str, ClusterModel]:
    clusters = world.primary.ledger.clusters
    if not any(each.url and not each.backup for each in clusters.values()):
        with world.uninterrupted():
            token_clone(world)
    return next((name, each) for name, each in clusters.items() if each.url and not each.backup)


@operation(1, LONG_WEIGHTS)
def token_clone(world: World) -> None:
    region, name, user = world.primary, world.new_name("pr"), world.new_name("app")
    _ensure_user(region, user)
    make_room(region)
    region.ledger.clusters[name] = ClusterModel(region.ledger.main.rows, url=_clone(world, name, user))


@operation(0.5, LONG_WEIGHTS)
def token_reuse(world: World) -> None:
    """The new token changes the password, and the rows stay."""
    name, clone = _own_clone(world)
    clone.url, clone.paused = _clone(world, name, urlsplit(clone.url).username), False


@operation(0.5, LONG_WEIGHTS)
def token_reset(world: World) -> None:
    region, (name, clone) = world.primary, _own_clone(world)
    world.write(region, name)
    world.write(region, MAIN_VOLUME)
    _ensure_user(region, urlsplit(clone.url).username)  # a backtrack may have removed it
    with _as_ci(region) as control:
        world.command(region, "clusters", "reset", name, control)
    clone.rows = region.ledger.main.rows


@operation(0.3, LONG_WEIGHTS)
def token_delete(world: World) -> None:
    region, (name, _) = world.primary, _own_clone(world)
    with _as_ci(region) as control:
        for other, each in region.ledger.clusters.items():
            if not each.url and not region.execute("clusters", "delete", other, control).returncode:
                raise Violation("no refusal", f"a clone token has deleted {other}")
        world.command(region, "clusters", "delete", name, control, done=lambda: name not in region.listed())
    del region.ledger.clusters[name]


def _ensure_user(region: Deployment, user: str) -> None:
    create = (
        f"DO $$ BEGIN CREATE USER {user} PASSWORD '{_OF_SOURCE}'; EXCEPTION WHEN duplicate_object THEN END $$"
    )
    if region.engine == "mysql":
        create = f"CREATE USER IF NOT EXISTS {user} IDENTIFIED BY '{_OF_SOURCE}'"
    region.succeed("sql", f"{create}; GRANT SELECT ON numbers TO {user}")
    region.ledger.main.paused = False


def _rows_at(region: Deployment, url: str) -> Rows:
    with DRIVERS[region.engine].connect(url) as session:
        return frozenset(id for (id,) in rows(session, "SELECT id FROM numbers"))


def check_logins(world: World) -> None:
    """Whatever has happened to a clone, its URL works, and the source's password does not."""
    for region in world.regions:
        for name, clone in region.ledger.clusters.items():
            if clone.url and not clone.paused:
                compare(
                    f"the URL of {name}",
                    clone.rows,
                    eventually("no login", partial(_rows_at, region, clone.url)),
                )
                with suppress(DRIVERS[region.engine].error):
                    _rows_at(region, clone.url.replace(urlsplit(clone.url).password, _OF_SOURCE))
                    raise Violation("wrong password", f"{name} accepts the password of its source")
