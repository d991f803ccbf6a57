"""Manage snapshots: states of a cluster that are kept until you delete them.

`sixfold restore SNAPSHOT NEW` creates a cluster from one.

Example:
    sixfold snapshots
    sixfold snapshots create before-release
"""

from typing import Annotated

import typer

from clients.deployment.control_client import SLOW_S_MAX
from clients.deployment.names import snapshot_names, suggestion
from cluster.errors import CommandFailed
from operations.clusters.catch_up import catch_up
from operations.clusters.creation import explaining_early_times
from operations.times import format_time, format_time_us, parse_time_us
from proto import control_pb2 as pb
from proto.clusters_pb2 import MakeSnapshotAtRequest
from sixfold.display.output import confirm, console, json_result, print_json, text_table
from sixfold.options import AsJson, At, Cluster, Deployment, Yes, complete_snapshot
from volume.ids import MAIN_VOLUME


def list_(deployment: Deployment, as_json: AsJson = False) -> None:
    """List the snapshots of all clusters.

    Example:
        sixfold snapshots list
    """
    with deployment.connect() as client:
        found = [each for each in client.describe() if each.is_snapshot]
    if as_json:
        print_json(
            [
                {
                    "name": it.name,
                    "source": it.source,
                    "engine": it.engine,
                    "time_s": it.moment_s,
                    "created_s": it.created_s,
                }
                for it in found
            ]
        )
    elif found:
        rows = (
            (it.name, it.source, it.engine, format_time(it.moment_s) if it.moment_s else "") for it in found
        )
        console.print(text_table(("name", "source", "engine", "last commit"), rows))
    else:
        console.out("There are no snapshots. Create one with `sixfold snapshots create NAME`.")


def create(
    deployment: Deployment,
    name: Annotated[str, typer.Argument(metavar="NAME", help="The snapshot's name.")],
    at: At = None,
    cluster: Cluster = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Create a snapshot of a cluster's current or past state. It is kept until you delete it.

    Example:
        sixfold snapshots create before-release
    """
    with deployment.connect() as client, explaining_early_times(client, cluster):
        catch_up(client, cluster, at)
        request = MakeSnapshotAtRequest(source=cluster, name=name, at=pb.Moment(time_us=parse_time_us(at)))
        restore_point = client.ask(request, pb.ForkVolumeReply, SLOW_S_MAX).landed.time_us
    with json_result(as_json, name=name, source=cluster, time_s=restore_point / 1e6):
        console.out(f"Created snapshot {name} of {cluster} as of {format_time_us(restore_point)}.")


def delete(
    deployment: Deployment,
    name: Annotated[
        str, typer.Argument(metavar="NAME", autocompletion=complete_snapshot, help="The snapshot.")
    ],
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Permanently delete a snapshot, and free its unshared space.

    Example:
        sixfold snapshots delete before-release
    """
    with json_result(as_json, deleted=name), deployment.connect() as client:
        if name not in (known := snapshot_names(client)):
            raise CommandFailed(
                f"no snapshot is named {name!r}; `sixfold snapshots` lists them{suggestion(name, known)}"
            )
        confirm(f"The snapshot {name} will be lost. Clusters that were restored from it are kept.", yes=yes)
        client.change(pb.DeleteClusterRequest(name=name))
        console.out(f"Deleted {name}.")
