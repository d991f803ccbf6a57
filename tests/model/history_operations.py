"""`when`, `diff`, `undo` and `restore-table` in the model-based test. Each starts several temporary clones."""

import json
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

from tests.model.deployment import Deployment, eventually
from tests.model.ledger import ClusterModel, Violation, compare
from tests.model.operations import LONG_WEIGHTS, operation
from tests.model.world import World


def _writable_cluster(world: World) -> tuple[Deployment, str, ClusterModel]:
    """Choose a cluster of the primary region, and resume it with a write."""
    region = world.primary
    name = world.rng.choice(list(region.ledger.clusters))
    world.write(region, name)
    return region, name, region.ledger.clusters[name]


def _result(printed: str) -> Any:
    """Parse a command's JSON, which follows its messages."""
    return json.JSONDecoder().raw_decode(printed, printed.index('{"'))[0]


def _query(region: Deployment, cluster: str, statement: str) -> list[tuple[Any, ...]]:
    def execute() -> list[tuple[Any, ...]]:
        with region.writer_of(cluster)() as connection:
            return list(connection.execute(statement).fetchall())

    return eventually("no writer", execute)


@operation(1, LONG_WEIGHTS)
def diff(world: World) -> None:
    """Compare any two recorded times, in either order. Backtracks, resets and upgrades may lie between them."""
    region, name, cluster = _writable_cluster(world)
    old, new = world.rng.choices(cluster.history, k=2)
    words = ("--cluster", name, "--at", old.time, "--to", new.time, "--table", "numbers", "--json")
    tables = _result(world.command(region, "diff", *words))["tables"]
    found = [sum(each[kind] for each in tables) for kind in ("inserted", "updated", "deleted")]
    if found != (expected := [len(new.rows - old.rows), 0, len(old.rows - new.rows)]):
        raise Violation("wrong diff", f"it counts {found} inserted, updated and deleted rows, not {expected}")


@operation(0.5, LONG_WEIGHTS)
def when(world: World) -> None:
    """Find a DELETE between two inserts. The state at each of the two printed times must be exact."""
    region, name, cluster = _writable_cluster(world)
    since, victim = datetime.now(UTC).isoformat(), world.rng.choice(sorted(cluster.rows))
    world.write(region, name)
    before = cluster.rows
    world.write(region, name, delete=victim)
    world.write(region, name)
    question = f"SELECT count(*) FROM numbers WHERE id = {victim}"
    found = _result(world.command(region, "when", question, "--cluster", name, "--since", since, "--json"))
    if found["transactions"] != {"committed": 1, "is_exact": True}:
        raise Violation("wrong count", f"`when` counts {found['transactions']} for a single DELETE")
    for side, expected in (("old", before), ("new", before - {victim})):
        query = "SELECT concat('n=', id) AS marked FROM numbers"
        printed = region.succeed("sql", "--cluster", name, "--at", found[side]["time"], query)
        rows = frozenset(int(each[2:]) for each in printed.split() if each.startswith("n="))
        compare(f"the {side} state of `when`", expected, rows)


@operation(1, LONG_WEIGHTS)
def undo(world: World) -> None:
    """Undo a DELETE and an INSERT, and keep a later INSERT."""
    region, name, cluster = _writable_cluster(world)
    at, before = datetime.now(UTC).isoformat(), cluster.rows
    world.write(region, name, delete=world.rng.choice(sorted(before)))
    world.write(region, name)
    to, after = datetime.now(UTC).isoformat(), cluster.rows
    world.write(region, name)
    expected = before | (cluster.rows - after)
    words = ("undo", "--cluster", name, "--at", at, "--to", to, "--apply", "--all-transactions")
    _apply_undo(world, region, name, words, expected)


@operation(0.5, LONG_WEIGHTS)
def undo_transactions(world: World) -> None:
    """Find two DELETEs, and undo them by their IDs. An INSERT between them and a later one stay."""
    region, name, cluster = _writable_cluster(world)
    world.write(region, name)
    since, victims = datetime.now(UTC).isoformat(), set(world.rng.sample(sorted(cluster.rows), 2))
    for victim in victims:
        world.write(region, name, delete=victim)
        world.write(region, name)
    chosen = ["--cluster", name]
    for victim in victims:
        question = f"SELECT count(*) FROM numbers WHERE id = {victim}"
        found = _result(
            world.command(region, "when", question, "--cluster", name, "--since", since, "--json")
        )
        if not found["transaction"]:
            raise Violation("no transaction", f"`when` names none for the DELETE of {victim}")
        chosen += ["--transaction", found["transaction"]["id"]]
    tables = _result(world.command(region, "diff", *chosen, "--table", "numbers", "--json"))["tables"]
    if [(each["inserted"], each["deleted"]) for each in tables] != [(0, 2)]:
        raise Violation("wrong diff", f"two DELETEs have changed {tables}")
    _apply_undo(world, region, name, ("undo", *chosen, "--merge", "--apply"), cluster.rows | victims)


def _apply_undo(
    world: World, region: Deployment, name: str, words: Sequence[str], expected: frozenset[int]
) -> None:
    world.command(region, *words, done=lambda: region.rows(name) == expected)
    world.expect(region, name, expected)
    snapshots = [each for each in region.listed() if each.startswith("before-undo-")]
    if not snapshots:
        raise Violation("no snapshot", "undo has changed rows without a snapshot")
    for each in snapshots:
        region.succeed("snapshots", "delete", each)


@operation(1, LONG_WEIGHTS)
def restore_table(world: World) -> None:
    """After an interrupt, the table is complete or missing."""
    region, name, cluster = _writable_cluster(world)
    point, new = world.rng.choice(cluster.history), world.new_name("restored")
    exists = f"SELECT 1 FROM information_schema.tables WHERE table_name = '{new}'"
    words = ("restore-table", "numbers", "--cluster", name, "--at", point.time, "--as", new)
    world.command(region, *words, done=lambda: bool(_query(region, name, exists)))
    found = frozenset(id for (id,) in _query(region, name, f"SELECT id FROM {new}"))
    compare(f"numbers at {point.time}", point.rows, found)
    region.succeed("sql", "--cluster", name, f"DROP TABLE {new}")


@operation(0.5, LONG_WEIGHTS)
def history_budget(world: World) -> None:
    """Change the budget. Each one has room for all history, so later operations must still find every recorded time."""
    region, name, _ = _writable_cluster(world)
    text, percent, size = world.rng.choice([("off", 0, 0), ("90%", 90, 0), ("1TiB", 0, 1 << 40)])
    world.command(region, "nodes", "set", "--history-budget", text)
    status = json.loads(region.succeed("status", "--json", "--cluster", name))
    if status["history_budget"] != {"percent": percent, "size_bytes": size}:
        raise Violation("wrong budget", f"after {text}, the status has {status['history_budget']}")
