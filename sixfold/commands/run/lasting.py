"""The lasting cluster of `run --cluster` and `run --branch`. Its first use clones the source, with auto-pause.

One request creates the clone together with its link to the branch, and completes even if this command is killed.
"""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stdout, suppress
from dataclasses import replace
from typing import Final, NamedTuple

from clients.deployment.control_client import ControlClient
from clients.deployment.engines import client_bindir
from clients.deployment.readiness import resume_and_wait, status_with_retry
from cluster.branches import Branch
from cluster.engine import EngineName
from cluster.errors import CommandFailed
from operations.clusters.catch_up import catch_up
from operations.clusters.creation import make_cluster, wait_for_new_cluster
from operations.clusters.software import described
from proto.capacity_pb2 import Capacity
from proto.clusters_pb2 import Cluster, MakeClusterRequest, PutRecordsRequest
from proto.status_pb2 import ClusterStatus
from runtime.password_file import read_password
from sixfold.branches.git import Checkout
from sixfold.branches.links import Link, read_links, records_after_move
from sixfold.cli.suite_clones import delete_run_clones
from sixfold.cluster_steps.urls import urls_object
from sixfold.options import DEFAULT_DIR, Deployment
from sixfold.temporary.cluster import RunningCluster, listed_clones_ending, new_clone_list
from sixfold.temporary.commands import Commands
from sixfold.temporary.sources import deployment_variables
from volume.errors import InvalidRequest, RecordChanged
from volume.ids import MAIN_VOLUME

PAUSE_AFTER_S: Final = 15
"""A resume is quick, and each cluster that is awake has a server's memory."""


class Lasting(NamedTuple):
    """A lasting cluster that accepts clients, or that the first client resumes."""

    cluster: RunningCluster
    bindir: str

    @contextmanager
    def in_use(self) -> Iterator[RunningCluster]:
        """Yield the cluster for a program, whose own clones end with the block."""
        commands = replace(self.cluster.commands, clone_list=(clone_list := new_clone_list()))
        deployment = Deployment(commands.folder, commands.variables["SIXFOLD_CONTROL"] or None)
        with listed_clones_ending(commands, lambda: delete_run_clones(clone_list, deployment)):
            yield RunningCluster(commands, self.cluster.name, self.cluster.url, self.cluster.reader_url)


def open_branch(
    deployment: Deployment, source: str | None, database: str | None, *, finds_dir: bool
) -> Lasting:
    """With `finds_dir`, the deployment may also be at the top of the worktree, or in the main worktree."""
    branch = (checkout := Checkout.here()).branch()
    if finds_dir:
        found = (Deployment(folder / DEFAULT_DIR) for folder in checkout.project_folders())
        deployment = next((candidate for candidate in found if candidate.data_dir.exists()), deployment)
    with deployment.connect() as client:
        taken = {cluster.name for cluster in client.describe()}
        name, is_new = _cluster_of(client, branch), False
        if name is None:
            link = Link(branch.cluster_name(taken), branch)
            request = MakeClusterRequest(
                name=link.cluster, source=source or MAIN_VOLUME, record=[link.record()]
            )
            is_new = _create(client, request, lambda: _cluster_of(client, branch) is not None)
            name = link.cluster if is_new else str(_cluster_of(client, branch))
        shown = "".join(letter if letter.isprintable() else "?" for letter in branch.name)
        return _open(client, deployment, name, source, database, f" for the branch {shown}", is_new=is_new)


def open_named(deployment: Deployment, name: str, source: str | None, database: str | None) -> Lasting:
    name = _own_name(deployment, name)
    with deployment.connect() as client:

        def exists() -> bool:
            return any(cluster.name == name for cluster in client.describe())

        is_new = not exists() and _create(
            client, MakeClusterRequest(name=name, source=source or MAIN_VOLUME), exists
        )
        return _open(client, deployment, name, source, database, "", is_new=is_new)


def _own_name(deployment: Deployment, name: str) -> str:
    """`main` also has the name under which it was restored."""
    return name if deployment.control else deployment.data_dir.load().resolve_cluster(name)


def _cluster_of(client: ControlClient, branch: Branch) -> str | None:
    if changes := records_after_move(links := read_links(client), branch):
        with suppress(RecordChanged):  # another run was first
            client.change(PutRecordsRequest(record=changes))
        if records_after_move(links := read_links(client), branch):
            raise CommandFailed("another command is changing the clusters of this repository: try again")
    return next((link.cluster for link in links if link.branch == branch), None)


def _create(client: ControlClient, request: MakeClusterRequest, exists: Callable[[], bool]) -> bool:
    """Return False if another run has created the clone first."""
    request.capacity.CopyFrom(Capacity(min_acu=0, pause_after_s=PAUSE_AFTER_S))
    described(client, request.source)  # its error says that a cluster is missing, not a volume
    catch_up(client, request.source)
    try:
        make_cluster(client, request)
    except (InvalidRequest, RecordChanged):
        if exists():
            return False
        raise
    return True


def _open(
    client: ControlClient,
    deployment: Deployment,
    name: str,
    source: str | None,
    database: str | None,
    purpose: str,
    *,
    is_new: bool,
) -> Lasting:
    found = described(client, name)
    if found.is_snapshot or found.deleting:
        raise CommandFailed(
            f"{name} is being deleted" if found.deleting else f"{name} is a snapshot, not a cluster"
        )
    if source is not None and found.source != source:
        raise CommandFailed(
            f"{name} exists, and is not a clone of {source}: leave out --source, or delete {name}"
        )
    with redirect_stdout(sys.stderr):  # standard output belongs to the program
        status = _ready_status(client, deployment, found)
        if is_new:
            _report_new(client, deployment, found, status, purpose)
        elif purpose:
            print(f"sixfold: using {name}{purpose}")
    urls = urls_object(status, found, database, password=_password(deployment, status))
    variables = deployment_variables(deployment.control or "")
    commands = Commands(deployment.data_dir.path, -1, variables=variables, database=database)
    if found.paused:  # no instance reports its programs
        status.instances.add().report.engine_version = found.engine_version
        status.instances[-1].report.extensions.extend(found.requested.extensions)
    cluster = RunningCluster(commands, name, str(urls["url"]), urls["reader_url"])
    return Lasting(cluster, client_bindir(deployment.data_dir, status))


def _ready_status(client: ControlClient, deployment: Deployment, cluster: Cluster) -> ClusterStatus:
    """A paused cluster stays so if its user and its default database are known."""
    status = status_with_retry(client, cluster.name)
    if status.idle:
        raise CommandFailed(status.trouble)
    if status.paused and not cluster.HasField("last_login"):
        return resume_and_wait(client, cluster.name, "`sixfold run`")
    if status.paused or any(it.report.role == "writer" and it.report.serves for it in status.instances):
        return status
    writer = max(cluster.instance, key=lambda instance: instance.writes)
    return wait_for_new_cluster(client, writer.name, cluster.name, *deployment)


def _report_new(
    client: ControlClient, deployment: Deployment, clone: Cluster, status: ClusterStatus, purpose: str
) -> None:
    from sixfold.display.disabled import print_disabled  # later runs start sooner
    from sixfold.display.import_status import warn_of_unfollowed

    print(f"sixfold: created {clone.name}{purpose}, as an isolated clone of {clone.source}")
    print_disabled(status)
    warn_of_unfollowed(client, clone.source)


def _password(deployment: Deployment, status: ClusterStatus) -> str:
    """Return the password that `sixfold sql` would use. On loopback, its user needs none."""
    if not status.machines:
        return ""
    if deployment.control is None:
        return read_password(deployment.data_dir.password_file)
    variable = "MYSQL_PWD" if status.engine == EngineName.MYSQL else "PGPASSWORD"
    if not (password := os.environ.get(variable)):
        raise CommandFailed(f"a deployment on several machines needs the password of its user in {variable}")
    return password
