"""Rules for clusters that import a database (cluster/imports.py). Pure."""

from cluster.imports import Import
from control_plane.state.rules import change_spec
from control_plane.state.state import State
from volume.errors import ImportRuns, RecordChanged


def set_import(state: State, cluster: str, job: Import | None, expected_version: int) -> State:
    """Replace or delete the cluster's import. Raises RecordChanged if another command has changed it."""
    if (version := state.spec(cluster).import_version) != expected_version:
        raise RecordChanged(f"another command has changed the import of {cluster}: try again")
    return change_spec(state, cluster, importing=job, import_version=version + 1 if job else 0)


def check_no_import(state: State, cluster: str) -> None:
    """Raise ImportRuns if the cluster replicates a source.

    On another volume it would skip changes, and after its deletion the source would keep its log forever.
    """
    if (found := state.spec(cluster).importing) and found.follows:
        raise ImportRuns(
            f"{cluster} is importing {found.source}: complete the import with `sixfold cut-over {cluster}`,"
            " or end it by adding --abandon"
        )
