"""The operations of the model-based test for git branches, and for a clone that becomes `main`."""

from tests.harness.git_repositories import git, new_repository
from tests.model.deployment import Deployment, eventually
from tests.model.ledger import ClusterModel, Violation, compare
from tests.model.operations import LONG_WEIGHTS, a_copy, make_room, operation
from tests.model.world import World
from volume.ids import MAIN_VOLUME


def _branch_clusters(region: Deployment) -> dict[str, str]:
    listed = eventually("no list", lambda: region.json("clusters"))
    return {entry["branch"]: entry["name"] for entry in listed if entry["branch"]}


@operation(1, LONG_WEIGHTS)
def branch(world: World) -> None:
    """Run a program on one of two branches. Only the first use clones `main`."""
    region, name = world.primary, world.rng.choice(["feature/a", "Feature/A"])
    if not ((folder := region.folder.path.parent) / ".git").exists():
        new_repository(folder)
    git(folder, "checkout", "-B", name)
    if name not in _branch_clusters(region):
        make_room(region)
    world.command(region, "run", "--branch", "--", "true")
    cluster = _branch_clusters(region)[name]
    new = ClusterModel(region.ledger.main.rows, source=MAIN_VOLUME)
    compare(f"the branch {name}", region.ledger.clusters.setdefault(cluster, new).rows, region.rows(cluster))
    region.succeed("clusters", "set", cluster, "--pause-after", "1 day")  # the ledger must know of each pause
    world.write(region, cluster)


@operation(0.5, LONG_WEIGHTS)
def prune(world: World) -> None:
    region = world.primary
    if not _branch_clusters(region):
        with world.uninterrupted():
            branch(world)
    name, cluster = world.rng.choice(sorted(_branch_clusters(region).items()))
    git(region.folder.path.parent, "switch", "main")
    git(region.folder.path.parent, "branch", "--delete", name)
    world.command(region, "clusters", "prune", "--yes")
    del region.ledger.clusters[cluster]


@operation(1, LONG_WEIGHTS)
def reset_main(world: World) -> None:
    """Give `main` the data of a copy. A copy that is refused must leave it unchanged."""
    region = world.primary
    with world.uninterrupted():
        name = a_copy(world)
    world.write(region, name)
    world.write(region, MAIN_VOLUME)
    main, copy, words = (
        region.ledger.main,
        region.ledger.clusters[name],
        ("clusters", "reset", MAIN_VOLUME, "--from", name),
    )
    if main.backup or world.is_global(MAIN_VOLUME) or copy.hides_history or copy.url:
        if not region.execute(*words).returncode:
            raise Violation("no refusal", f"main was reset from {name}")
        return
    if copy.source == MAIN_VOLUME:
        world.command(region, *words)
    elif (done := region.execute(*words)).returncode:  # the ledger does not know where it comes from
        if "cannot reset main from" not in done.stdout:
            raise Violation("reset fails", done.stdout)
        return
    main.rows = copy.rows
