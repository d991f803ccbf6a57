"""Runs one plan against real deployments, and finally compares all that they store with the ledgers."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from random import Random

import tests.model.copy_operations
import tests.model.history_operations
import tests.model.import_operations
import tests.model.region_operations  # noqa: F401 - registers its operations
from tests.model.api_operations import check_proxies_and_secrets
from tests.model.deployment import Deployment, eventually
from tests.model.dns_operations import check_names
from tests.model.ledger import Rows, Violation, compare
from tests.model.operations import LONG_WEIGHTS, OPERATIONS, WEIGHTS, back_up, key_option
from tests.model.plan import Plan, Step, draw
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


def run(plan: Plan, folder: Path, log: Callable[[str], None]) -> Failure | None:
    world, begun = World(folder, plan.configuration, log), 0
    try:
        world.start()
        world.check()
        for step in plan.steps:
            begun += 1
            log(f"step {begun}: {step}")
            world.step, world.rng = step, Random(step.seed)
            OPERATIONS[step.operation](world)
            world.check()
            check_proxies_and_secrets(world)
            check_names(world)
            check_logins(world)
            if step.interrupt:
                world.check_inventory()
        log("final check")
        world.step = Step("check")
        _check_everything(world)
    except Violation as violation:
        return Failure(violation, begun)
    finally:
        world.close()
    return None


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
