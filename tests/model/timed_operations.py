"""The operations of the history profile: each asks for a time or takes a way back, while clients commit.

A seed works on `main` and on a clone of its own. It ends by deleting that clone, so the next seed can use the same deployment.
"""

import math
import os
import re
import time
from collections.abc import Callable, Sequence
from functools import partial
from subprocess import CompletedProcess
from typing import Final

from botocore.exceptions import ClientError

from cluster.engine import EngineName
from cluster.engines.software import OFFERED
from tests.harness.api_client import api_client
from tests.harness.waiting import becomes_true
from tests.model.clients import TABLE, committed_rows
from tests.model.commits import Bounds, check_rows
from tests.model.deployment import NotYet, eventually
from tests.model.ledger import Rows, Violation
from tests.model.operations import operation
from tests.model.plan import Step
from tests.model.printed import NamedTime, named_time, times_in, way_back_in
from tests.model.timed_states import BusyCluster, Request, Result, TimedStates, WayBack
from tests.model.world import World
from volume.ids import MAIN_VOLUME
from volume.limits import PIN_S

HISTORY_WEIGHTS: Final[dict[str, float]] = {}

_PROBES: Final = 2
"""After each step, this many restore points are checked."""

_CHURN_ROWS: Final = 4000
_CHURN_ROW_BYTES: Final = 1800
_CHURN_ROUNDS_MAX: Final = 20
_BUDGET_ROUNDS_S: Final = 3.0
"""The control plane applies the budget several times in this period."""
_CUT_S: Final = 50.0
"""How long a step waits for the budget. Compaction decides when history can go, so the step may remove none."""


# The beginning and the end of a seed, and the check after each step


def begin(world: World) -> None:
    if world.timed is None:
        world.timed = TimedStates(world.primary)
        blob = "blob" if world.configuration.engine is EngineName.MYSQL else "bytea"
        ids = ", ".join(f"({id})" for id in range(_CHURN_ROWS))
        with world.primary.writer_of(MAIN_VOLUME)() as connection:
            connection.execute(TABLE)
            connection.execute(f"CREATE TABLE churn (id int PRIMARY KEY, filler {blob})")
            connection.execute(f"INSERT INTO churn (id) VALUES {ids}")
        world.timed.add(MAIN_VOLUME, frozenset())
    world.timed.counts.clear()


def check(world: World) -> None:
    for cluster in world.timed.clusters.values():
        cluster.check_present()
        for _ in range(_PROBES):
            _probe(world, cluster, cluster.any_time(world.rng))


def finish(world: World) -> None:
    """Take the remaining ways back, restore what is stored, and leave only `main`, without a budget."""
    timed = world.timed
    for cluster in timed.clusters.values():
        if cluster.way_back:
            _take_way_back(world, cluster)
            cluster.way_back = None
    if len(timed.clusters) > 1:
        _delete(world, _own_clone(world))
    while timed.snapshots:
        name, allowed = timed.snapshots.popitem()
        world.primary.succeed("restore", name, new := world.new_name("copy"))
        check_rows("wrong state", f"the snapshot {name}", allowed, _rows_of_copy(world, new))
        world.primary.succeed("snapshots", "delete", name)
    if timed.cut_until_s == math.inf:
        world.primary.succeed("nodes", "set", "--history-budget", "off", "--yes")
        timed.cut_until_s = time.time()
    main = timed.clusters[MAIN_VOLUME]
    at = named_time(main.clients.wait_for_commit().acknowledged_s)
    timed.ask(partial(timed.restore_point, main), at, must_work=True, from_backup=None)


# Clusters and commands


def _own_clone(world: World) -> BusyCluster:
    timed = world.timed
    if len(timed.clusters) == 1:
        name, began_s = world.new_name("busy"), time.time()
        world.primary.succeed("clone", name, *["--gateway"] * world.configuration.gateway)
        found = committed_rows(world.primary.writer_of(name))
        check_rows("wrong state", "a clone of the present", [_main_since(world, began_s)], found)
        timed.add(name, found)
    return list(timed.clusters.values())[-1]


def _any_cluster(world: World) -> BusyCluster:
    return (
        world.timed.clusters[MAIN_VOLUME]
        if world.rng.random() < 0.4
        else list(world.timed.clusters.values())[-1]
    )


def _cluster_to_switch(world: World) -> BusyCluster:
    """It is rarely `main`, because `cut` waits for a volume of some age."""
    return world.timed.clusters[MAIN_VOLUME] if world.rng.random() < 0.1 else _own_clone(world)


def _main_since(world: World, began_s: float) -> Bounds:
    """The states of `main` between that time and now."""
    main = world.timed.clusters[MAIN_VOLUME]
    with main.clients.paused():
        return Bounds(main.ledger.current.at(began_s).least, main.ledger.current.at().most)


def _run(world: World, *arguments: str, done: Callable[[], bool] = lambda: False) -> Result:
    """Like `World.command`, for a command that may refuse a time. Only a step's first one is interrupted."""
    region, step = world.primary, world.step
    result = region.execute(*arguments, interrupt=step.interrupt, after_s=step.after_s)
    if step.interrupt is None:
        return result
    world.recover(region)
    region.wait_for_operations()
    world.step = Step(step.operation, step.seed)

    def repeat() -> Result:
        if done():
            return CompletedProcess(arguments, 0, "", "")
        if (again := region.execute(*arguments)).returncode and not times_in(again.stderr):
            raise NotYet(again.stdout)
        return again

    return eventually(f"{arguments[0]} cannot be repeated", repeat) if result.returncode else result


def _rows_of_copy(world: World, name: str) -> Rows:
    """Read a new cluster, and delete it."""
    found = committed_rows(world.primary.writer_of(name))
    world.primary.succeed("clusters", "delete", name, "--yes")
    return found


def _copy(world: World, cluster: BusyCluster, words: Sequence[str], at: NamedTime) -> Result:
    new = world.new_name("copy")
    result = _run(world, *words, "--at", at.text, new, done=lambda: _exists(world, new, "cluster"))
    if not result.returncode:
        cluster.check_state(f"`{words[0]}`", at, _rows_of_copy(world, new))
    return result


def _exists(world: World, name: str, kind: str) -> bool:
    return world.primary.listed().get(name) == kind


def _clone(world: World, cluster: BusyCluster) -> Request:
    return partial(_copy, world, cluster, ("clone", "--cluster", cluster.name))


def _ask(world: World, cluster: BusyCluster, request: Request, at: NamedTime) -> bool:
    """For the commands that need the time in storage."""
    return world.timed.ask(request, at, must_work=world.timed.is_kept(at), from_backup=_clone(world, cluster))


def _probe(world: World, cluster: BusyCluster, at: NamedTime) -> bool:
    request = partial(world.timed.restore_point, cluster)
    return world.timed.ask(request, at, must_work=world.timed.is_kept(at), from_backup=None)


# States by time


def _query(world: World, cluster: BusyCluster, at: NamedTime) -> Result:
    query = "SELECT concat('n=', id) AS marked FROM commits"
    result = _run(world, "sql", "--cluster", cluster.name, "--at", at.text, query)
    if not result.returncode:
        cluster.check_state("`sql --at`", at, frozenset(map(int, re.findall(r"n=(\d+)", result.stdout))))
    return result


@operation(2, HISTORY_WEIGHTS)
def sql_at(world: World) -> None:
    cluster = _any_cluster(world)
    _ask(world, cluster, partial(_query, world, cluster), cluster.any_time(world.rng))


@operation(1.5, HISTORY_WEIGHTS)
def clone_at(world: World) -> None:
    cluster = _any_cluster(world)
    at, request = cluster.any_time(world.rng), _clone(world, cluster)
    must_work = world.timed.is_kept(at) or cluster.in_backup(at.time_s)
    world.timed.ask(request, at, must_work=must_work, from_backup=request)


@operation(1, HISTORY_WEIGHTS)
def api_at(world: World) -> None:
    """The API's point-in-time restore. On several machines, the test has no client for the API."""
    if world.configuration.machines:
        return clone_at(world)
    cluster, region = _any_cluster(world), world.primary

    def request(at: NamedTime) -> Result:
        new = world.new_name("copy")
        world.log(f"  RestoreDBClusterToPointInTime of {cluster.name} at {at.text}")
        try:
            api_client(region).restore_db_cluster_to_point_in_time(
                DBClusterIdentifier=new,
                SourceDBClusterIdentifier=cluster.name,
                RestoreToTime=named_time(at.time_s).text,
            )
        except ClientError as error:
            return CompletedProcess((), 1, str(error), str(error))
        region.succeed("instances", "add", "--cluster", new)
        cluster.check_state("the API's restore", at, _rows_of_copy(world, new))
        return CompletedProcess((), 0, "", "")

    at = named_time(math.ceil(cluster.any_time(world.rng).time_s))  # botocore may drop the fraction
    becomes_true(lambda: time.time() > at.time_s, 2)
    must_work = world.timed.is_kept(at) or cluster.in_backup(at.time_s)
    world.timed.ask(request, at, must_work=must_work, from_backup=request)


@operation(1, HISTORY_WEIGHTS)
def snapshot_at(world: World) -> None:
    """The end of the seed restores it."""
    cluster = _any_cluster(world)

    def request(at: NamedTime) -> Result:
        new = world.new_name("snapshot")
        words = ("snapshots", "create", new, "--cluster", cluster.name, "--at", at.text)
        result = _run(world, *words, done=lambda: _exists(world, new, "snapshot"))
        if not result.returncode and at.time_s < cluster.ledger.since_s:
            world.primary.succeed("snapshots", "delete", new)
        elif not result.returncode:
            with cluster.clients.paused():
                world.timed.snapshots[new] = cluster.ledger.at(at.time_s)
        return result

    _ask(world, cluster, request, cluster.any_time(world.rng))


# Switches and their ways back


def _switch(
    world: World,
    cluster: BusyCluster,
    words: Sequence[str],
    allowed: Callable[[], Sequence[Bounds]],
    kind: str,
) -> Result:
    """Run a command that moves the cluster to a new volume, whose first state `allowed` describes."""
    clients, marker = cluster.clients, cluster.clients.wait_for_commit()
    # A way back that is rounded to seconds goes wrong when the switch spans the end of one.
    time.sleep((-time.time() - world.rng.uniform(0.05, 0.4)) % 1)
    began_s = time.time()

    def has_switched() -> bool:
        clients.wait_for_commit()
        return marker.row not in committed_rows(clients.connect)

    if (result := _run(world, *words, done=has_switched)).returncode:
        return result
    ended_s = time.time()
    with clients.paused():
        left = cluster.ledger.switch(committed_rows(clients.connect), began_s, ended_s)
    check_rows(kind, f"the result of `{' '.join(words)}`", allowed(), cluster.ledger.current.base)
    _note_way_back(world, cluster, result, left.at())
    return result


def _note_way_back(world: World, cluster: BusyCluster, result: Result, rows: Bounds) -> None:
    """If the command was interrupted before it printed the way back, `clusters show` has it."""
    arguments = way_back_in(result.stdout)
    if not result.stdout:
        shown = eventually("show fails", lambda: world.primary.json("clusters", "show", cluster.name))
        if stored := shown.get("way_back"):
            arguments = ["backtrack", named_time(stored["time_s"]).text, "--cluster", cluster.name]
    if not arguments:
        raise Violation("no way back is printed", f"after `{' '.join(result.args)}`: {result.stdout}")
    cluster.way_back = WayBack(arguments, rows)


def _take_way_back(world: World, cluster: BusyCluster) -> None:
    arguments, rows = cluster.way_back
    if (result := _switch(world, cluster, arguments, lambda: [rows], "wrong way back")).returncode:
        raise Violation("the way back is refused", f"`{' '.join(arguments)}`: {result.stdout}")
    world.timed.counts["ways back"] += 1


@operation(3, HISTORY_WEIGHTS)
def backtrack_busy(world: World) -> None:
    _backtrack(world, _cluster_to_switch(world))


def _backtrack(world: World, cluster: BusyCluster) -> None:
    def request(at: NamedTime) -> Result:
        if at.time_s < cluster.ledger.since_s:  # the table may not exist then
            return world.timed.restore_point(cluster, at)
        words = ("backtrack", at.text, "--cluster", cluster.name)
        return _switch(world, cluster, words, lambda: cluster.ledger.at(at.time_s), "wrong state")

    _ask(world, cluster, request, cluster.any_time(world.rng))


@operation(1.5, HISTORY_WEIGHTS)
def reset_busy(world: World) -> None:
    if _own_clone(world).backup:  # such a clone cannot be reset
        with world.uninterrupted():
            _delete(world, _own_clone(world))
    cluster, began_s = _own_clone(world), time.time()
    words = ("clusters", "reset", cluster.name, "--yes")
    result = _switch(world, cluster, words, lambda: [_main_since(world, began_s)], "wrong state")
    if result.returncode:
        raise Violation("reset fails", result.stdout)


@operation(0, HISTORY_WEIGHTS)
def upgrade_busy(world: World) -> None:
    """A major upgrade, and its way back. It is slow and downloads binaries, so no seed draws it."""
    cluster = _own_clone(world)
    before, began_s = cluster.clients.wait_for_commit().version, time.time()
    words = ("upgrade", OFFERED[world.configuration.engine][-1], "--cluster", cluster.name)
    if (result := _run(world, *words)).returncode:
        raise Violation("upgrade fails", result.stdout)
    ended_s, version = time.time(), cluster.clients.wait_for_commit().version
    if version == before:
        return
    with cluster.clients.paused():
        found = committed_rows(cluster.clients.connect)
        check_rows("wrong rows", "the upgraded cluster", [cluster.ledger.current.at()], found)
        left = cluster.ledger.switch(found, began_s, ended_s, version)
    _note_way_back(world, cluster, result, left.at())


@operation(2, HISTORY_WEIGHTS)
def way_back(world: World) -> None:
    """Take the newest way back, which prints another."""
    cluster = _cluster_to_switch(world)
    if cluster.way_back is None:
        with world.uninterrupted():
            _backtrack(world, cluster)
    if cluster.way_back:
        _take_way_back(world, cluster)


# The budget


def _churn(world: World, cluster: BusyCluster) -> None:
    """Write 7 MB of history that does not compress. It consists of updates, because compaction lets a load wait."""
    update = f"UPDATE churn SET filler = substr(%s, 1 + id * {_CHURN_ROW_BYTES}, {_CHURN_ROW_BYTES})"

    def write() -> None:
        with cluster.clients.connect() as connection:
            connection.execute(update, [os.urandom(_CHURN_ROWS * _CHURN_ROW_BYTES)])
            if world.configuration.engine is EngineName.POSTGRES:
                connection.execute("VACUUM churn")
                connection.execute("CHECKPOINT")

    eventually("no writer", write)


def _set_tiny_budget(world: World) -> None:
    """It stays until the end of the seed."""
    world.timed.cut_until_s = math.inf
    budget = world.rng.choice(["1MiB", "4MiB"])
    if (result := _run(world, "nodes", "set", "--history-budget", budget, "--yes")).returncode:
        raise Violation("nodes fails", result.stdout)


@operation(1.5, HISTORY_WEIGHTS)
def tiny_budget(world: World) -> None:
    """A cluster leaves a volume that is larger than the budget. The way back to it must stay."""
    cluster = _cluster_to_switch(world)
    _churn(world, cluster)
    with world.uninterrupted():
        _backtrack(world, cluster)

    def volumes() -> int:
        return len(eventually("no list of clusters", lambda: world.primary.json("clusters")))

    before = volumes()
    _set_tiny_budget(world)
    becomes_true(lambda: volumes() < before, _BUDGET_ROUNDS_S, 1.0)


@operation(0.7, HISTORY_WEIGHTS)
def cut(world: World) -> None:
    """Let a tiny budget remove a time, and ask for that time.

    A snapshot just before that time pins an older state. The clients pause for it, because only then does a layer
    end at the pinned commit, which thus looks like the last one before the removed time.
    """
    timed, cluster, snapshot = world.timed, world.timed.clusters[MAIN_VOLUME], world.new_name("snapshot")
    # A new segment removes nothing for as long as a pin lasts, and the snapshot's pin must outlast that.
    time.sleep(max(0.0, cluster.ledger.current.since_s + PIN_S / 2 - time.time()))
    with cluster.clients.paused():
        world.primary.succeed("snapshots", "create", snapshot, "--cluster", cluster.name)
        timed.snapshots[snapshot] = [cluster.ledger.current.at()]
    cluster.clients.wait_for_commit()
    at = named_time(time.time())
    _set_tiny_budget(world)
    rounds = iter(range(_CHURN_ROUNDS_MAX))

    def is_removed() -> bool:
        if next(rounds, None) is not None:
            _churn(world, cluster)
        return bool(timed.restore_point(cluster, at).returncode)

    timed.counts["cuts"] += becomes_true(is_removed, _CUT_S, 1.0)
    _ask(world, cluster, partial(_query, world, cluster), at)


# Backups


def _back_up(world: World) -> BusyCluster:
    """Start the clone's backup unless it has one, and wait until it has all commits."""
    cluster = _own_clone(world)
    if cluster.backup is None:
        cluster.backup = world.folder / world.new_name("backup")
        world.primary.succeed("backups", "enable", str(cluster.backup), "--wait", "--cluster", cluster.name)
    since_s = min(cluster.backed_up_s[0], time.time())
    until_s = cluster.clients.wait_for_commit().began_s
    if (result := _run(world, "backups", "show", "--wait", "--cluster", cluster.name)).returncode:
        raise Violation("backups fails", result.stdout)
    cluster.backed_up_s = (since_s, until_s)
    return cluster


def _restore_words(world: World, cluster: BusyCluster) -> list[str]:
    key = ["--master-key-file", str(world.primary.key)] if world.primary.key else []
    return ["restore", "--from", str(cluster.backup), *key]


def _restore(world: World, cluster: BusyCluster, at: NamedTime) -> None:
    request = partial(_copy, world, cluster, _restore_words(world, cluster))
    world.timed.ask(request, at, must_work=cluster.in_backup(at.time_s), from_backup=request)


@operation(2, HISTORY_WEIGHTS)
def backup_busy(world: World) -> None:
    _back_up(world)


@operation(1.5, HISTORY_WEIGHTS)
def restore_at(world: World) -> None:
    """The time may be later than the last upload."""
    cluster = _own_clone(world)
    if cluster.backup is None or world.rng.random() < 0.5:
        with world.uninterrupted():
            _back_up(world)
    cluster.clients.wait_for_commit()
    _restore(world, cluster, cluster.any_time(world.rng, cluster.backed_up_s[0]))


@operation(0.7, HISTORY_WEIGHTS)
def delete_busy(world: World) -> None:
    """The backup of a deleted cluster has every acknowledged commit."""
    with world.uninterrupted():
        cluster = _back_up(world)
    _delete(world, cluster)


def _delete(world: World, cluster: BusyCluster) -> None:
    cluster.clients.wait_for_commit()
    words = ("clusters", "delete", cluster.name, "--yes")
    if (result := _run(world, *words, done=lambda: cluster.name not in world.primary.listed())).returncode:
        raise Violation("delete fails", result.stdout)
    cluster.clients.stop()
    del world.timed.clusters[cluster.name]
    if cluster.backup is None:
        return
    world.timed.counts["deleted with a backup"] += 1
    cluster.backed_up_s = (cluster.backed_up_s[0], cluster.ledger.current.last_began_s())
    if world.rng.random() < 0.3:
        _restore(world, cluster, named_time(world.rng.choice([cluster.backed_up_s[1], time.time()])))
    world.primary.succeed(*_restore_words(world, cluster), new := world.new_name("copy"))
    found = _rows_of_copy(world, new)
    check_rows(
        "incomplete backup", f"the backup of the deleted {cluster.name}", [cluster.ledger.current.at()], found
    )
