"""Runs one plan against real deployments, and finally compares all that they store with the ledgers."""

import re
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from random import Random

import tests.model.branch_operations
import tests.model.copy_operations
import tests.model.history_operations
import tests.model.import_operations
import tests.model.region_operations  # noqa: F401 - registers its operations
from cluster.engine import EngineName
from tests.model import timed_operations
from tests.model.api_operations import check_proxies_and_secrets
from tests.model.deployment import Deployment, eventually
from tests.model.dns_operations import check_names
from tests.model.ledger import Rows, Violation, compare
from tests.model.operations import LONG_WEIGHTS, OPERATIONS, WEIGHTS, back_up, key_option
from tests.model.plan import Plan, Step, draw, draw_history
from tests.model.token_operations import check_logins
from tests.model.upgrade_operations import UPGRADE_WEIGHTS
from tests.model.world import World


@dataclass(frozen=True, slots=True)
class Failure:
    """A violation, and the number of steps that had begun by then."""

    violation: Violation
    steps: int


def plan_of(seed: int, length: int, *, upgrades: bool = False) -> Plan:
    return draw(seed, length, WEIGHTS | LONG_WEIGHTS | UPGRADE_WEIGHTS if upgrades else WEIGHTS)


def history_plan_of(seed: int, length: int, engine: EngineName | None = None) -> Plan:
    return draw_history(seed, length, timed_operations.HISTORY_WEIGHTS, engine)


def run(plan: Plan, folder: Path, log: Callable[[str], None]) -> Failure | None:
    with closing(World(folder, plan.configuration, log)) as world:
        return run_in(world, plan)


def run_in(world: World, plan: Plan) -> Failure | None:
    """In the history profile, the world may be that of an earlier plan that has passed."""
    begun, is_history = 0, plan.configuration.history
    try:
        if not world.regions:
            world.start()
        (timed_operations.begin if is_history else World.check)(world)
        for step in plan.steps:
            begun += 1
            world.log(f"step {begun}: {step}")
            world.step, world.rng = step, Random(step.seed)
            OPERATIONS[step.operation](world)
            (timed_operations.check if is_history else _check_step)(world)
        world.log("final check")
        world.step = Step("check")
        (timed_operations.finish if is_history else _check_everything)(world)
    except Violation as violation:
        return Failure(violation, begun)
    return None


def _check_step(world: World) -> None:
    world.check()
    check_proxies_and_secrets(world)
    check_names(world)
    check_logins(world)
    if world.step.interrupt:
        world.check_inventory()


def _check_everything(world: World) -> None:
    world.check_inventory()
    for region in world.regions:
        for name, cluster in region.ledger.clusters.items():
            if cluster.backup:
                backup = back_up(world, region, name)
                _check_restore(region, cluster.rows, "--from", str(backup.location), *key_option(backup))
            cluster.paused = False
        for name, rows in region.ledger.snapshots.items():
            _check_restore(region, rows, name)
        _check_load(region)
    world.check()


def _check_load(region: Deployment) -> None:
    """The load can be read after every history, and its statements have no literals."""
    for each in eventually("load fails", lambda: region.json("load", "--since", "1 day"))["statements"]:
        if re.search(r"'|(?<![\w$])\d", re.sub(r'"[^"]*"|`[^`]*`', "", each["statement"])):
            raise Violation("a literal in the load", each["statement"])


def _check_restore(region: Deployment, expected: Rows, *source: str) -> None:
    region.succeed("restore", *source, "check")
    compare(f"the result of `restore {' '.join(source)}`", expected, region.rows("check"))
    region.succeed("clusters", "delete", "check")
